package docs

import (
	"time"

	"walrelay/test/worker"
)

// outboxWorker is the program name that makes this binary act as the polling worker of
// docs/migrate/from-polling.md.
const outboxWorker = "outbox-worker"

func work() error {
	w := worker.Worker[int64]{
		Take: `SELECT id, event_id::text AS event, aggregate_type AS type, aggregate_id AS key, payload::text AS payload
FROM outbox_events WHERE status = 'PENDING' ORDER BY id LIMIT 100 FOR UPDATE SKIP LOCKED`,
		Mark:  "UPDATE outbox_events SET status = 'SENT', processed_at = now() WHERE id = ANY($1)",
		Topic: func(typ string) string { return "events." + typ },
		Pause: 50 * time.Millisecond,
	}
	return w.Run()
}
