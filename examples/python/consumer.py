"""Creates one invoice per order, even if Kafka redelivers the event.  python consumer.py"""
import json
import os
import signal
import threading
import time

import psycopg
from confluent_kafka import Consumer, KafkaException

NAME = "billing-python"
TOPICS = os.environ["TOPIC"].split(",")
TRIES = 5
RETRY_SECONDS = 10
PRUNE_SECONDS = 3600
KEEP_IDS = "30 days"  # longer than the topics' retention


def text(raw):
    """Keys and headers may be null or binary. PostgreSQL text must be UTF-8 without NUL."""
    return None if raw is None else raw.decode(errors="replace").replace("\0", "\ufffd")


def wanted(headers):
    """Other types are skipped. Without a type header, the topic implies the type."""
    return (headers.get("event_type") or headers.get("ce_type")) in ("OrderCreated", None)


def invoice(db, key, payload, headers):
    if wanted(headers) and payload is not None:  # a tombstone needs no invoice
        order = json.loads(payload)
        db.execute("insert into invoices values (%s, %s)", (order.get("id", key), order["total"]))


def set_aside(db, event_id, topic, key, payload, headers, reason):
    """Stores a failed event, which blocks its key. If that fails too, the process exits, and Kafka redelivers the event."""
    print(f"event {event_id} is set aside: {reason}", flush=True)
    db.execute("select inbox_set_aside(%s, %s, %s, %s, %s, %s, %s)", (NAME, event_id, topic, key, payload, json.dumps(headers), reason))


def process(db, event_id, topic, key, payload, headers, tries):
    for attempt in range(1, tries + 1):
        try:
            with db.transaction():  # the claim and the effect commit together
                claim = db.execute("select inbox_claim(%s, %s, %s, %s, %s)", (NAME, event_id, topic, key, headers.get("outbox_source")))
                if claim.fetchone()[0]:
                    invoice(db, key, payload, headers)
            return
        except Exception as error:
            blocked = getattr(error, "sqlstate", None) == "WR001"  # an earlier event of its key has failed
            if blocked or attempt == tries:
                set_aside(db, event_id, topic, key, payload, headers, repr(error))
                return
            time.sleep(0.1 * attempt)


def receive(db, record):
    headers = {name: text(value) for name, value in reversed(record.headers() or [])}  # the first value wins
    event_id = headers.get("event_id") or headers.get("ce_id") or headers.get("id")
    event = (record.topic(), text(record.key()), record.value(), headers)
    if event_id:
        process(db, event_id, *event, TRIES)
    elif wanted(headers):
        set_aside(db, f"{record.topic()}/{record.partition()}/{record.offset()}", *event, "the record has no event id")


def retry_next(db, after):
    """Retries the next failed event after a row. Returns its row, or 0 at the end."""
    failed = db.execute("""select id, event_id ~ ('^' || topic || '/[0-9]+/[0-9]+$'), event_id, topic, key, payload, headers
                           from inbox_next(%s, %s)""", (NAME, after)).fetchone()
    if failed is None:
        return 0
    row, lacks_id, event_id, topic, key, payload, headers = failed
    if topic in TOPICS and not lacks_id:  # another topic may have another handler; without an id, it may be a duplicate
        process(db, event_id, topic, key, payload, headers or {}, 1)
    return row


stopping = threading.Event()  # the running event is finished first
signal.signal(signal.SIGTERM, lambda *_: stopping.set())
signal.signal(signal.SIGINT, lambda *_: stopping.set())

consumer = Consumer({"bootstrap.servers": os.environ["KAFKA_BROKERS"], "group.id": NAME, "enable.auto.offset.store": False,
                     "auto.offset.reset": "earliest", "isolation.level": "read_committed", "session.timeout.ms": 6000,
                     "topic.metadata.refresh.interval.ms": 5000})
consumer.subscribe(TOPICS)
with psycopg.connect(os.environ["DATABASE_URL"], autocommit=True) as db:
    retried_row = 0
    retry_at = prune_at = time.monotonic()
    while not stopping.is_set():
        if time.monotonic() >= prune_at and db.execute("select inbox_prune_consumer(%s, %s)", (NAME, KEEP_IDS)).fetchone()[0] == 0:
            prune_at = time.monotonic() + PRUNE_SECONDS

        # Two retries for each record: new events keep flowing, and a busy key still catches up.
        for _ in range(2):
            if time.monotonic() >= retry_at and not stopping.is_set():
                retried_row = retry_next(db, retried_row)
                if retried_row == 0:
                    retry_at = time.monotonic() + RETRY_SECONDS

        record = consumer.poll(0 if retried_row else 1)
        if record is None or stopping.is_set():
            continue
        if record.error():  # for example, the topic does not exist yet
            if record.error().fatal():
                raise KafkaException(record.error())
            print(record.error(), flush=True)
            continue
        receive(db, record)
        consumer.store_offsets(record)  # only now may the client commit the offset
consumer.close()  # commits the offsets
