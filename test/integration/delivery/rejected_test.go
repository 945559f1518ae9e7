package delivery

import (
	"errors"
	"fmt"
	"strings"
	"testing"

	"github.com/twmb/franz-go/pkg/kadm"

	"walrelay/delivery"
	"walrelay/test/harness"
	"walrelay/test/harness/oracle"
	"walrelay/test/integration/fixture"
)

// The broker rejects a whole batch because of one record. The relay must identify that record, and
// publish all others once it is discarded.
func TestOneRecordOfABatchIsRejected(t *testing.T) { eachMode(t, oneRecordIsRejected) }

func oneRecordIsRejected(t *testing.T, mode string) {
	f, w, r, invalid := rejected(t, mode, "halt")
	expectPoison(t, r.Wait(t), invalid)
	fixture.Contains(t, r.Log(), "kafka rejected a batch")
	expectPoison(t, f.Relay(t).Wait(t), invalid) // a restart halts at the same row
	before := w.Committed()[:1+invalidAt]
	f.Events(t, len(before))
	f.DB.Eventually(fixture.Within(t, fixture.Limit), t, fmt.Sprint(len(before)), "SELECT count(*) FROM outbox WHERE published_at IS NOT NULL")

	f.DB.Exec(t, "UPDATE outbox SET published_at = now() WHERE event_id = '"+invalid.EventID.String()+"'")
	r = f.Relay(t).Ready(t)
	fixture.Commit(t, w, order("last"))
	f.Settled(t)

	// Only a streaming relay sees and reports the discarded row. Polling reads only pending rows.
	if mode == "wal" {
		if n := r.Metric(t, "walrelay_events_given_up_total"); n != 1 {
			t.Errorf("%v events are counted as discarded, want 1", n)
		}
		fixture.Contains(t, r.Log(), "event discarded", invalid.EventID.String())
	}
	r.Stop(t)
	verifyValidRecords(t, f, w, invalid)
}

// By default, only the rejected record is dead-lettered and the relay continues.
func TestRejectedRecordIsDeadLettered(t *testing.T) { eachMode(t, rejectedRecordIsDeadLettered) }

func rejectedRecordIsDeadLettered(t *testing.T, mode string) {
	f, w, r, invalid := rejected(t, mode, "dead-letter")
	f.DB.Eventually(fixture.Within(t, fixture.Limit), t, invalid.EventID.String(), "SELECT string_agg(event_id::text, ' ') FROM outbox_dead_letter")
	fixture.Commit(t, w, order("last"))
	f.Settled(t)
	fixture.Contains(t, r.Log(), "kafka rejected a batch", "row dead-lettered")
	r.Stop(t)
	verifyValidRecords(t, f, w, invalid)
}

const invalidAt = 100 // of 200

// rejected makes the broker reject a batch of 200 records because one is too large.
func rejected(t *testing.T, mode, onPoison string) (*fixture.Fixture, *oracle.Writer, *fixture.Relay, oracle.Committed) {
	f := fixture.New(t, fixture.Set("KAFKA_COMPRESSION", "none"), fixture.Set("RELAY_MODE", mode), fixture.Set("RELAY_ON_POISON", onPoison))
	w := f.Writer(t)
	kafka := harness.NewProxy(t)
	r := f.Relay(t, f.KafkaThrough(kafka)).Ready(t)
	fixture.Commit(t, w, order("first"))
	topic := f.Events(t, 1)[0].Topic

	// The relay has cached the old limit, so only the broker enforces the new one.
	limit(t, f, topic, "4000")
	batch := make([]oracle.Event, 200)
	for i := range batch {
		batch[i] = order("k" + string(rune('0'+i%10)))
	}

	batch[invalidAt] = order("guilty")
	batch[invalidAt].Payload = `"` + strings.Repeat("x", 5000) + `"`
	kafka.Pause() // accumulate one batch
	fixture.Commit(t, w, batch...)
	fixture.Await(t, "all of them are in flight", func() bool { return r.Status().InFlight == len(batch) })
	kafka.Resume()
	return f, w, r, w.Committed()[1+invalidAt]
}

// verifyValidRecords checks that exactly the valid events reached Kafka. It ignores order, since a
// record that the broker rejects may be overtaken.
func verifyValidRecords(t *testing.T, f *fixture.Fixture, w *oracle.Writer, invalid oracle.Committed) {
	var valid []oracle.Committed
	for _, c := range w.Committed() {
		if c != invalid {
			valid = append(valid, c)
		}
	}

	records, err := f.Consumer(t).Events(fixture.Within(t, fixture.Limit), len(valid))
	if err != nil {
		t.Error(err)
	}
	v := oracle.Check(valid, oracle.FromRecords(records))
	if len(v.Lost) > 0 || len(v.Unexpected) > 0 {
		t.Errorf("delivered: %d of %d events are lost, %d records are unexpected", len(v.Lost), len(valid), len(v.Unexpected))
	}
}

// If a batch is too large but none of its records is, they are all published individually.
func TestRejectedBatchOfValidRecords(t *testing.T) { eachMode(t, validBatchIsRejected) }

func validBatchIsRejected(t *testing.T, mode string) {
	f := fixture.New(t, fixture.Set("KAFKA_COMPRESSION", "none"), fixture.Set("RELAY_MODE", mode))
	w := f.Writer(t)
	kafka := harness.NewProxy(t)
	r := f.Relay(t, f.KafkaThrough(kafka)).Ready(t)
	fixture.Commit(t, w, order("first"))
	limit(t, f, f.Events(t, 1)[0].Topic, "2000")

	batch := make([]oracle.Event, 200)
	for i := range batch {
		batch[i] = order("k" + string(rune('0'+i%10)))
	}

	kafka.Pause() // accumulate one batch
	fixture.Commit(t, w, batch...)
	fixture.Await(t, "all of them are in flight", func() bool { return r.Status().InFlight == len(batch) })

	kafka.Resume()
	f.Settled(t)
	fixture.Commit(t, w, order("last"))
	f.Settled(t)
	fixture.Contains(t, r.Log(), "kafka rejected a batch")
	r.Await(t, "every event of the rejected batch is published") // a stream logs this at its next status update
	r.Stop(t)
	if v := oracle.Check(w.Committed(), oracle.FromRecords(f.Events(t, 2+len(batch)))); len(v.Lost) > 0 || len(v.Unexpected) > 0 {
		t.Errorf("delivered: %d are lost, %d records are of no row", len(v.Lost), len(v.Unexpected)) // order is not checked: see verifyValidRecords
	}
}

// eachMode runs the test with a relay that streams, and with one that polls.
func eachMode(t *testing.T, test func(t *testing.T, mode string)) {
	t.Helper()
	t.Parallel()
	for _, mode := range []string{"wal", "polling"} {
		t.Run(mode, func(t *testing.T) {
			t.Parallel()
			test(t, mode)
		})
	}
}

// expectPoison asserts that err is a PoisonError for the row.
func expectPoison(t *testing.T, err error, row oracle.Committed) {
	t.Helper()
	var poison *delivery.PoisonError
	if !errors.As(err, &poison) {
		t.Fatalf("the relay exited with %v, want a PoisonError", err)
	}
	if poison.Row.EventID != row.EventID || poison.Row.RowID != row.RowID {
		t.Errorf("the relay halted at row %d event %s, want row %d event %s", poison.Row.RowID, poison.Row.EventID, row.RowID, row.EventID)
	}
	fixture.Contains(t, err.Error(), row.EventID.String())
}

// limit sets the topic's max.message.bytes and waits until it takes effect.
func limit(t *testing.T, f *fixture.Fixture, topic, bytes string) {
	t.Helper()
	const name = "max.message.bytes"
	ctx := fixture.Within(t, fixture.Limit)
	admin := kadm.NewClient(f.Kafka.Client(t))
	if _, err := admin.AlterTopicConfigs(ctx, []kadm.AlterConfig{{Op: kadm.SetConfig, Name: name, Value: &bytes}}, topic); err != nil {
		t.Fatal(err)
	}

	fixture.Await(t, "the topic's limit is "+bytes, func() bool {
		configs, err := admin.DescribeTopicConfigs(ctx, topic)
		if err != nil {
			t.Fatal(err)
		}

		for _, config := range configs {
			for _, c := range config.Configs {
				if c.Key == name && c.MaybeValue() == bytes {
					return true
				}
			}
		}
		return false
	})
}
