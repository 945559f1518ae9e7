package chaos

import (
	"path/filepath"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"

	"walrelay/outbox"
	"walrelay/test/harness/oracle"
)

// These tests feed the checker the records of a faulty relay. They need no server.

const service = "shop"

// ledgerWith returns a ledger with n committed events of one key.
func ledgerWith(t *testing.T, n int) (*ledger, []oracle.Committed) {
	t.Helper()
	l, err := newLedger(filepath.Join(t.TempDir(), "journal"), service)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { l.file.Close() })

	rows := make([]oracle.Committed, n)
	for i := range rows {
		rows[i] = oracle.Committed{EventID: outbox.EventID{byte(i + 1)}, RowID: int64(i + 1), Key: "k"}
		one := rows[i : i+1]
		if err := l.Committing([]oracle.Event{{EventType: "OrderPlaced", Payload: "{}", Headers: `{"trace": "x"}`}}, one); err != nil {
			t.Fatal(err)
		}
		if err := l.Ended(one, oracle.Outcome{Committed: true, Unanswered: i == 0}); err != nil {
			t.Fatal(err)
		}
	}
	return l, rows
}

// recordFor returns the correct record for a row.
func recordFor(row oracle.Committed, offset int64, at time.Time) *kgo.Record {
	return &kgo.Record{
		Topic: service + ".order.placed", Key: []byte(row.Key), Value: []byte("{}"), Offset: offset, Timestamp: at,
		Headers: []kgo.RecordHeader{{Key: "event_id", Value: []byte(row.EventID.String())}, {Key: "trace", Value: []byte("x")}},
	}
}

func TestMissingEventIsNoticed(t *testing.T) {
	l, rows := ledgerWith(t, 3)
	l.read(recordFor(rows[0], 0, time.Now()), 0)
	l.read(recordFor(rows[2], 1, time.Now()), 0)
	if settled, _ := l.settled(1); !settled {
		t.Error("the first event is reported as missing")
	}
	if settled, _ := l.settled(3); settled || len(l.missing(3)) != 1 || l.missing(3)[0].RowID != 2 {
		t.Errorf("missing %v", l.missing(3))
	}

	l.deleted(service+".order.placed", 1)
	if settled, _ := l.settled(3); !settled {
		t.Error("an event of a deleted topic is still awaited")
	}
	if l.mu.unknown.committed != 1 {
		t.Errorf("%d unknown outcomes", l.mu.unknown.committed)
	}
}

func TestDuplicateOfConfirmedEventIsDetected(t *testing.T) {
	l, rows := ledgerWith(t, 3)
	for i, row := range rows {
		l.read(recordFor(row, int64(i), time.Now()), 0)
	}
	l.confirmed(2)

	later := time.Now().Add(time.Second)
	l.read(recordFor(rows[1], 3, later), 0)
	l.read(recordFor(rows[2], 4, later), 0) // row 3 was not confirmed, so this duplicate is allowed
	if found := l.confirmedBefore(); len(found) != 1 || found[0].RowID != 2 {
		t.Errorf("found %v", found)
	}

	l.restarting()
	if v := l.check(); len(v.confirmed) != 1 {
		t.Errorf("a PostgreSQL restart excused a duplicate from the same relay: %v", v.excepted)
	}
}

func TestDeletedTopicExcusesOnlyItsUnreadRecords(t *testing.T) {
	l, _ := ledgerWith(t, 3)
	l.deleted(service+".order.placed", 1)
	if v := l.check(); len(v.lost) != 2 || v.destroyed != 1 {
		t.Errorf("lost %v, destroyed %d", v.lost, v.destroyed)
	}
}

func TestStaleKeyAndUnexplainedDuplicateAreNoticed(t *testing.T) {
	l, rows := ledgerWith(t, 2)
	for offset, i := range []int{0, 1, 0} {
		l.read(recordFor(rows[i], int64(offset), time.Now()), 0)
	}
	if v := l.check(); len(v.stale) != 1 {
		t.Errorf("stale %v, exceptions %v", v.stale, v.excepted)
	}

	for kind, want := range map[string]int{"SIGTERM": 1, "PostgreSQL fast restart": 1, "kill -9": 0} {
		e := &episode{kind: kind}
		e.count(kind)
		if got := excessDuplicates([]*episode{e}, l.mu.duplicates); len(got) != want {
			t.Errorf("%s: got %v, want %d", kind, got, want)
		}
	}
}

func TestMismatchedRecordsAreDetected(t *testing.T) {
	l, rows := ledgerWith(t, 4)
	wrong := recordFor(rows[0], 0, time.Now())
	wrong.Value = []byte("{ }")
	l.read(wrong, 0)
	wrong = recordFor(rows[1], 1, time.Now())
	wrong.Topic = service + ".order.paid"
	l.read(wrong, 0)
	wrong = recordFor(rows[2], 2, time.Now())
	wrong.Key = []byte("other")
	l.read(wrong, 0)
	l.read(recordFor(oracle.Committed{EventID: outbox.EventID{99}}, 3, time.Now()), 0)
	if len(l.mu.mismatched) != 3 || len(l.mu.unexpected) != 1 {
		t.Errorf("mismatched %v, unexpected %v", l.mu.mismatched, l.mu.unexpected)
	}
}

// Records of a recreated topic sort after those of the deleted topic.
func TestRecreatedTopicKeepsOrder(t *testing.T) {
	l, rows := ledgerWith(t, 2)
	l.read(recordFor(rows[0], 7, time.Now()), 0)
	l.deleted(service+".order.placed", 0)
	l.read(recordFor(rows[1], 0, time.Now()), 1)
	if v := oracle.Check(rows, l.mu.consumed); len(v.Swapped)+len(v.Lost) > 0 {
		t.Errorf("%+v", v)
	}
	if l.consumedOffsets(service+".order.placed") != 1 {
		t.Error("the deleted records are counted")
	}
}

func TestSuspendedLeaderHasNoException(t *testing.T) {
	var l ledger
	stoppedAt := time.Now().Add(-20 * time.Second)
	older := &event{copies: []record{{at: stoppedAt.Add(16 * time.Second), producer: 2}, {at: stoppedAt.Add(-time.Second), producer: 1}}}
	newest := &event{copies: []record{{at: stoppedAt.Add(17 * time.Second), producer: 2}}}
	if x := l.staleException(older, newest); x != unfenced {
		t.Errorf("without a suspension: %q", x)
	}

	l.resuming(stoppedAt)
	if x := l.staleException(older, newest); x != "" {
		t.Errorf("after a suspension: %q", x)
	}
}
