from django.core.management import call_command
from django.test import TestCase, TransactionTestCase

from orders.models import Order, OutboxEvent, change_status


class Outbox(TestCase):
    def test_the_test_database_has_it(self):
        change_status(Order.objects.create(id="1", status="new").pk, "paid")
        self.assertEqual(OutboxEvent.objects.get().payload, {"status": "paid"})


class Flush(TransactionTestCase):
    def test_leaves_the_outbox(self):
        change_status(Order.objects.create(id="1", status="new").pk, "paid")
        call_command("flush", interactive=False)  # as after each TransactionTestCase
        self.assertEqual((Order.objects.count(), OutboxEvent.objects.count()), (0, 1))
