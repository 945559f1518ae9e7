from events import OutboxEvent, Session

with Session.begin() as session:
    session.add(OutboxEvent(aggregate_type="Order", aggregate_id="deleted", event_type="OrderDeleted", payload=None))
