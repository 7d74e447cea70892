from django.db import models


class Order(models.Model):
    count = models.PositiveIntegerField()
    total_cents = models.PositiveBigIntegerField(null=True)  # None until the order is billed
