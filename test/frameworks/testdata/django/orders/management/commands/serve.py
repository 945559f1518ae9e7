import sys
from threading import Thread

from django.core.management.base import BaseCommand

from orders.models import change_status


def request(order_id, status):
    change_status(order_id, status)
    print("committed " + status)


class Command(BaseCommand):
    def handle(self, *args, **options):
        print("service ready")
        for line in sys.stdin:
            Thread(target=request, args=line.split()).start()
