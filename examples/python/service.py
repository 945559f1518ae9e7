"""Places an order and appends its event in one transaction.  python service.py ORDER TOTAL"""
import json
import os
import sys

import psycopg

order, total = sys.argv[1:]
# A service takes the trace context from its request, for example with opentelemetry.propagate.inject(headers).
headers = {"traceparent": os.environ["TRACEPARENT"]} if "TRACEPARENT" in os.environ else {}
with psycopg.connect(os.environ["DATABASE_URL"]) as db:  # commits at the end, rolls back on an exception
    db.execute("insert into orders values (%s, 'created')", (order,))
    db.execute("insert into outbox (aggregate_type, aggregate_id, event_type, payload, headers) values ('Order', %s, 'OrderCreated', %s, %s)",
               (order, json.dumps({"id": order, "total": total}), json.dumps(headers)))
