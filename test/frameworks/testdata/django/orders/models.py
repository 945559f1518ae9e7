from django.db import models, transaction

{{code 3}}

class Order(models.Model):
    id = models.TextField(primary_key=True)
    status = models.TextField()

    class Meta:
        db_table = "orders"


class Handled(models.Model):
    order_id = models.TextField()
    status = models.TextField()

    class Meta:
        db_table = "handled"
