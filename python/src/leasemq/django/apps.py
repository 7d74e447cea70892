"""The entry in INSTALLED_APPS, through which Django finds the management command."""

from django.apps import AppConfig


class LeasemqConfig(AppConfig):  # type: ignore[misc]
    name = "leasemq.django"
    label = "leasemq"
