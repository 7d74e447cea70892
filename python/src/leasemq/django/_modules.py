"""The modules ``tasks`` of the installed apps."""

from __future__ import annotations

import logging
import pkgutil
import sys
from functools import cache
from importlib import import_module
from types import LazyImportType

from django.apps import apps
from django.utils.module_loading import module_has_submodule

_OTHER_QUEUES = {"celery", "django_q", "django_rq", "dramatiq", "huey", "rq"}


def import_task_modules() -> None:
    """Imports the module ``tasks`` of each installed app that has one, and what such a module imports lazily."""
    names = [config.name for config in apps.get_app_configs() if module_has_submodule(config.module, "tasks")]
    for name in names:
        _import(f"{name}.tasks")
    tried: set[str] = set()
    while pending := {path for name in names for path in _find_lazy_imports(name)} - tried:
        tried |= pending
        for path in sorted(pending):
            _resolve(path)


def _find_lazy_imports(app: str) -> list[str]:
    """Returns the lazy names of an app's module ``tasks`` and of its submodules, and the app's own lazy modules.

    The latter are needed for ``lazy import shop.mail``, which binds only the name ``shop``.
    """
    paths = [name for name in sys.lazy_modules.copy() if name.startswith(f"{app}.")]
    for name, module in sys.modules.copy().items():
        if module is not None and f"{name}.".startswith(f"{app}.tasks."):
            paths += [f"{name}:{key}" for key, value in vars(module).copy().items() if type(value) is LazyImportType]
    return paths


@cache
def _resolve(path: str) -> None:
    try:
        pkgutil.resolve_name(path)
    except Exception as error:  # it may be lazy because it is optional
        logging.getLogger("leasemq").warning("skipped the lazy import of %s; its tasks cannot run: %r", path, error)


@cache  # a skipped module is tried and logged only once
def _import(name: str) -> None:
    try:
        import_module(name)
    except ModuleNotFoundError as error:
        # Many reusable apps have optional tasks for another queue, which a project cannot remove.
        if error.name not in _OTHER_QUEUES:
            raise
        logging.getLogger("leasemq").warning("skipped %s, which needs %s; its tasks cannot run", name, error.name)
