"""The entry in INSTALLED_APPS, through which Django finds the management command."""

from importlib import import_module

from django.apps import AppConfig


class LeasemqConfig(AppConfig):  # type: ignore[misc]
    name = "leasemq.django"
    label = "leasemq"

    def ready(self) -> None:
        # This import registers Django's check of TASKS. The first import by a view would come too late for that.
        import_module("django.tasks")
