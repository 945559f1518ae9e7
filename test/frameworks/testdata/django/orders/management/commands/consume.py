from orders.models import Handled

{{code 4}}

def record_status(order_id, status):
    Handled.objects.create(order_id=order_id, status=status)
