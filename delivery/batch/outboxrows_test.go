package batch

import (
	"errors"
	"testing"

	"walrelay/checkpoint"
	"walrelay/delivery"
	"walrelay/postgres/settle"
)

var errInvalidRecord = errors.New("invalid record")

func readerOf(t *Table) *Reader { return &Reader{table: t, Conn: &LockedConn{Table: t}} }

func openResendingBatch(t *testing.T, rows int) *Batch {
	t.Helper()
	b := &Batch{rows: make([]row, rows)}
	err := b.open(readerOf(&Table{
		Deps:      &delivery.Deps{Publisher: idlePublisher{}, DeadLetters: &delivery.DeadLetters{Buffer: settle.NewDeadLetterBuffer(true)}},
		Isolation: &delivery.Isolation{IsRejection: func(err error) bool { return errors.Is(err, errInvalidRecord) }},
	}))
	if err != nil {
		t.Fatal(err)
	}
	return b
}

// A row that still counted as paused after the resume would be overtaken by later ones of its key.
func TestWithdrawnRowRemembersOnlyARejection(t *testing.T) {
	for why, remembered := range map[error]bool{errInvalidRecord: true, &delivery.PausedError{Topic: "orders"}: false} {
		b := openResendingBatch(t, 1)
		handler := OutboxRows{keys: []orderKey{{7, 1}}}
		withdrawn := checkpoint.Row{RowID: 1}

		handler.withdraw(b, withdrawn, b.Window.Tracker.Add(withdrawn, 1), why)

		if got := b.reader.table.Deps.DeadLetters.Buffer.Rejection(withdrawn) != nil; got != remembered {
			t.Errorf("%q is remembered: %t", why, got)
		}
	}
}

func TestRowsThatFollowAWithdrawnOne(t *testing.T) {
	const unknownTopic = 0
	rows := []struct {
		key     orderKey
		follows bool
	}{
		{key: orderKey{7, 1}}, // rejected
		{orderKey{7, 2}, false},
		{orderKey{8, 1}, false}, // although a later row of its key is already deferred
		{orderKey{7, 1}, true},
		{orderKey{7, unknownTopic}, true},
		{orderKey{7, 2}, true}, // the previous row may have this topic
	}

	b := openResendingBatch(t, len(rows))
	b.blocked = []orderKey{{8, 1}}
	var handler OutboxRows
	for i, r := range rows {
		handler.keys = append(handler.keys, r.key)
		b.Window.Tracker.Add(checkpoint.Row{RowID: int64(i + 1)}, 1)
	}

	follows := handler.withdraw(b, checkpoint.Row{RowID: 1}, 1, errInvalidRecord)
	for i := 1; i < len(rows); i++ {
		if got := follows(nil, uint64(i+1)); got != rows[i].follows {
			t.Errorf("row %d follows: %t", i+1, got)
		}
	}
}
