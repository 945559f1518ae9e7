import sys
from threading import Thread

from events import change_status


def request(order_id, status):
    change_status(order_id, status)
    print("committed " + status)


print("service ready")
for line in sys.stdin:
    Thread(target=request, args=line.split()).start()
