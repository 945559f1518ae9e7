"""Creates one invoice per order, even if Kafka redelivers the event.  python consumer.py"""
import json
import os
import time

import psycopg
from confluent_kafka import Consumer, KafkaException

NAME, TRIES = "billing-python", 5


def text(raw):
    """Keys and headers may be null or binary. PostgreSQL text must be UTF-8 without NUL."""
    return None if raw is None else raw.decode(errors="replace").replace("\0", "\ufffd")


def invoice(db, key, payload):
    if payload is not None:  # a tombstone needs no invoice
        order = json.loads(payload)
        db.execute("insert into invoices values (%s, %s)", (order.get("id", key), order["total"]))


def process(db, event):
    headers = {name: text(value) for name, value in reversed(event.headers() or [])}  # the first value wins
    if (headers.get("event_type") or headers.get("ce_type")) not in ("OrderCreated", None):
        return  # skip other types; without a type header, the topic implies the type
    event_id = headers.get("event_id") or headers.get("ce_id") or headers.get("id")
    topic, key = event.topic(), text(event.key())
    for attempt in range(1, TRIES + 1):
        try:
            with db.transaction():  # the claim and the effect commit together
                claim = db.execute("select inbox_claim(%s, %s, %s, %s, %s)", (NAME, event_id, topic, key, headers.get("outbox_source")))
                if claim.fetchone()[0]:
                    invoice(db, key, event.value())
            return
        except Exception as error:
            if db.closed:
                raise  # exit; after a restart, Kafka redelivers this event
            reason = repr(error)
            print(f"event {event_id}, attempt {attempt}: {reason}", flush=True)
            time.sleep(0.1 * attempt)
    # Dead-letter the event. Later events with its key then fail their claims and follow it.
    db.execute("select inbox_set_aside(%s, %s, %s, %s, %s, %s, %s)", (
        NAME, event_id or f"{topic}/{event.partition()}/{event.offset()}", topic, key, event.value(), json.dumps(headers), reason))


consumer = Consumer({"bootstrap.servers": os.environ["KAFKA_BROKERS"], "group.id": NAME, "enable.auto.offset.store": False,
                     "auto.offset.reset": "earliest", "isolation.level": "read_committed", "session.timeout.ms": 6000,
                     "topic.metadata.refresh.interval.ms": 5000})
consumer.subscribe(os.environ["TOPIC"].split(","))
with psycopg.connect(os.environ["DATABASE_URL"], autocommit=True) as db:
    while True:
        event = consumer.poll(1)
        if event is None:
            continue
        if event.error():  # for example, the topic does not exist yet
            if event.error().fatal():
                raise KafkaException(event.error())
            print(event.error(), flush=True)
            continue
        process(db, event)
        consumer.store_offsets(event)  # only now may the client commit the offset
