"""The modules ``tasks`` of the installed apps."""

from __future__ import annotations

import logging
from functools import cache
from importlib import import_module

from django.apps import apps
from django.utils.module_loading import module_has_submodule

_OTHER_QUEUES = {"celery", "django_q", "django_rq", "dramatiq", "huey", "rq"}


def import_task_modules() -> None:
    """Imports the module ``tasks`` of each installed app that has one."""
    for config in apps.get_app_configs():
        if module_has_submodule(config.module, "tasks"):
            _import(f"{config.name}.tasks")


@cache  # a skipped module is tried and logged only once
def _import(name: str) -> None:
    try:
        import_module(name)
    except ModuleNotFoundError as error:
        # Many reusable apps have optional tasks for another queue, which a project cannot remove.
        if error.name not in _OTHER_QUEUES:
            raise
        logging.getLogger("leasemq").warning("skipped %s, which needs %s; its tasks cannot run", name, error.name)
