"""Django's task framework on leasemq, and the command ``manage.py leasemq_worker``.

Add "leasemq.django" to INSTALLED_APPS, and use "leasemq.django.Backend" in TASKS. The backend needs Django 6.0 or
later. The command also runs a leasemq.App, for which Django 5.2 is enough.
"""

from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from ._backend import Backend

__all__ = ["Backend"]


def __getattr__(name: str) -> object:
    if name != "Backend":
        raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
    from ._backend import Backend  # Django 5.2 has no django.tasks

    return Backend
