"""Ordinary Django tasks. Nothing here depends on leasemq."""

from django.tasks import task

from .models import Order

PRICE_CENTS = 350


@task(priority=10)
def bill(order_id: int) -> None:
    order = Order.objects.get(id=order_id)
    order.total_cents = order.count * PRICE_CENTS  # a second run does no harm
    order.save(update_fields=["total_cents"])


@task(queue_name="reports")
async def sum_revenue() -> int:
    billed = Order.objects.filter(total_cents__isnull=False)
    return sum([order.total_cents async for order in billed.aiterator()])
