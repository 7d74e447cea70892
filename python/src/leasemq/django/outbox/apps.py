"""The entry in INSTALLED_APPS."""

from django.apps import AppConfig


class OutboxConfig(AppConfig):  # type: ignore[misc]
    name = "leasemq.django.outbox"
    label = "leasemq_outbox"
    verbose_name = "leasemq outbox"
