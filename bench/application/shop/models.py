from django.db import models
from django.db.models.functions import Now


class Order(models.Model):  # type: ignore[misc]
    prices = models.JSONField()


class Effect(models.Model):  # type: ignore[misc]
    """An action of one attempt. No constraint hides a duplicate, or an action for an order that was rolled back."""

    order = models.BigIntegerField()
    action = models.TextField()
    job = models.TextField()
    attempt = models.IntegerField()
    worker = models.TextField()
    at = models.DateTimeField(db_default=Now())
