from django.test import TestCase, override_settings

from .models import Order


@override_settings(TASKS={"default": {"BACKEND": "django.tasks.backends.immediate.ImmediateBackend", "QUEUES": []}})
class ShopTests(TestCase):
    def test_an_order_is_billed_after_its_commit(self) -> None:
        with self.captureOnCommitCallbacks(execute=True):
            self.client.post("/orders", {"count": 2})
            self.assertIsNone(Order.objects.get().total_cents)
        self.assertEqual(Order.objects.get().total_cents, 700)

    def test_a_report_sums_the_billed_orders(self) -> None:
        Order.objects.bulk_create([Order(count=1, total_cents=350), Order(count=9)])
        self.assertEqual(self.client.post("/reports").json()["revenue_cents"], 350)
