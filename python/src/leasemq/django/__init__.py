"""Django's task framework on leasemq, and the command ``manage.py leasemq_worker``.

Add "leasemq.django" to INSTALLED_APPS, and use "leasemq.django.Backend" in TASKS. The command also runs a
leasemq.App.
"""

from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from ._backend import Backend
    from ._steps import job, message, task

__all__ = ["Backend", "job", "message", "task"]


def __getattr__(name: str) -> object:
    if name not in __all__:
        raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
    from . import _steps  # Django imports this package before its settings and apps are ready

    return getattr(_steps, name)
