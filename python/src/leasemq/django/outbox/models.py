"""The table of the outbox. With a model, Django's tests empty it like any other table."""

from django.db import models
from django.db.models.functions import Now


class Row(models.Model):  # type: ignore[misc]
    """A job that the relay has not sent yet. If ``error`` is not empty, the row is invalid and waits for a repair."""

    id = models.BigAutoField(primary_key=True)
    token = models.CharField(max_length=36)
    topic = models.CharField(max_length=127)
    message = models.TextField()
    created_at = models.DateTimeField(db_default=Now())
    error = models.CharField(max_length=255, blank=True, db_default="")

    class Meta:
        db_table = "leasemq_outbox"
