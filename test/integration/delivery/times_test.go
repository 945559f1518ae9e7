package delivery

import (
	"testing"
	"time"

	"walrelay/test/harness"
	"walrelay/test/integration/fixture"
)

func TestTimestampColumnIsReadInTheDatabaseZone(t *testing.T) {
	t.Parallel()
	f := fixture.New(t, fixture.Set("ROUTER_TIMESTAMP", "created_at"))
	f.DB.Exec(t, "ALTER DATABASE "+f.DB.Name+" SET timezone = 'America/St_Johns'; ALTER TABLE outbox ALTER created_at TYPE timestamp")
	f.Relay(t).Ready(t)
	began := time.Now().Truncate(time.Millisecond)
	f.DB.Exec(t, "INSERT INTO outbox (aggregate_type, aggregate_id, event_type) VALUES ('Order', '42', 'OrderPlaced')")
	if at := f.Events(t, 1)[0].Timestamp; at.Before(began) || at.After(time.Now()) {
		t.Errorf("the record's timestamp is %v, for a row created after %v", at, began)
	}
}

// Records carry the publishing time: with an old created_at, retention could delete them unread.
func TestTimestampIsThatOfPublishing(t *testing.T) {
	t.Parallel()
	f := fixture.New(t)
	f.Relay(t).Ready(t)
	began := time.Now().Truncate(time.Millisecond)
	f.DB.Exec(t, `INSERT INTO outbox (aggregate_type, aggregate_id, event_type, payload, created_at)
		VALUES ('Order', 'old', 'OrderPlaced', '{}', '2001-02-03 04:05:06.789+00')`)
	record := f.Events(t, 1)[0]
	if record.Timestamp.Before(began) || record.Timestamp.After(time.Now()) {
		t.Errorf("the record's timestamp is %v, published after %v", record.Timestamp, began)
	}

	created, _ := harness.HeaderOf(record, "created_at")
	if at, err := time.Parse(time.RFC3339Nano, created); err != nil || !at.Equal(time.Date(2001, 2, 3, 4, 5, 6, 789e6, time.UTC)) {
		t.Errorf("created_at header %q: %v", created, err)
	}
}
