package inbox_test

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"strings"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/twmb/franz-go/pkg/kgo"

	"walrelay/inbox"
	"walrelay/internal/localdev"
	"walrelay/test/harness"
)

func record(key, id string) *kgo.Record {
	r := &kgo.Record{Topic: "orders", Key: []byte(key), Value: []byte(`{}`), Headers: []kgo.RecordHeader{{Key: "event_type", Value: []byte("Created")}}}
	if id != "" {
		r.Headers = append(r.Headers, kgo.RecordHeader{Key: "event_id", Value: []byte(id)})
	}
	return r
}

// A failing event is dead-lettered and blocks its key, while other keys continue and duplicates are
// skipped. After the handler is fixed, the dead letters are handled in order.
func TestConsumer(t *testing.T) {
	db, pool := database(t)
	broker := harness.FakeKafka(t, localdev.BrokerOptions{Partitions: 1, AutoCreate: true})
	producer, err := kgo.NewClient(kgo.SeedBrokers(broker.Addr()), kgo.AllowAutoTopicCreation())
	if err != nil {
		t.Fatal(err)
	}
	defer producer.Close()

	binary := string([]byte{0, 0xff})
	for _, r := range []*kgo.Record{
		record("a", "a1"), record("b", "b1"), record("a", "a2"), record("a", "a1"), record("b", "b2"), record("a", "a3"),
		record(binary, "c1"), record(binary, "c2"), record("d", ""), record("e", strings.Repeat("x", 5000)), record("b", "b3"),
	} {
		if err := producer.ProduceSync(t.Context(), r).FirstErr(); err != nil {
			t.Fatal(err)
		}
	}

	in, err := inbox.New(pool, inbox.Config{Consumer: "billing"})
	if err != nil {
		t.Fatal(err)
	}

	log := slog.New(slog.NewTextHandler(t.Output(), nil))
	run := func(fails func(e inbox.Event) bool, want, deadLetters string) {
		t.Helper()
		ctx, stop := context.WithCancel(t.Context())
		c := inbox.Consumer[pgx.Tx]{Inbox: in, Tries: 2, Log: log, Handle: func(ctx context.Context, tx pgx.Tx, e inbox.Event) error {
			if _, err := tx.Exec(ctx, `INSERT INTO effects (event) VALUES ($1)`, e.ID); err != nil {
				return err
			}
			if fails(e) {
				return errors.New("no such customer")
			}
			return nil
		}}

		done := make(chan error, 1)
		go func() { done <- c.Run(ctx, kgo.SeedBrokers(broker.Addr()), kgo.ConsumeTopics("orders")) }()
		limit, cancel := context.WithTimeout(t.Context(), time.Minute)
		defer cancel()

		db.Eventually(limit, t, want, `SELECT string_agg(event, ' ' ORDER BY nr) FROM effects`)
		db.Eventually(limit, t, deadLetters, `SELECT coalesce(string_agg(left(event_id, 10), ' ' ORDER BY id), 'nothing') FROM inbox_dead_letter`)
		stop()
		if err := <-done; err != nil {
			t.Errorf("Run returned %v", err)
		}
	}

	run(func(e inbox.Event) bool { return e.ID == "a2" || e.ID == "c1" }, "a1 b1 b2 b3", "a2 a3 c1 c2 orders/0/8 orders/0/9")
	got := db.Text(t,
		`SELECT concat_ws(' ', topic, key, convert_from(payload, 'UTF8'), headers->>'event_type', reason) FROM inbox_dead_letter WHERE event_id = 'a2'`)
	if got != "orders a {} Created event a2 at orders/0/2: no such customer" {
		t.Errorf("dead letter: %s", got)
	}
	run(func(inbox.Event) bool { return false }, "a1 b1 b2 b3 a2 a3 c1 c2", "orders/0/8 orders/0/9")
}

// Missing functions stop the consumer, because retrying cannot help.
func TestConsumerWithoutInbox(t *testing.T) {
	db, pool := database(t)
	db.Exec(t, `DROP FUNCTION inbox_next(text, bigint)`)
	in, err := inbox.New(pool, inbox.Config{Consumer: "billing"})
	if err != nil {
		t.Fatal(err)
	}

	c := inbox.Consumer[pgx.Tx]{Inbox: in}
	err = c.Run(t.Context(), kgo.SeedBrokers(harness.FakeKafka(t, localdev.BrokerOptions{}).Addr()), kgo.ConsumeTopics("orders"))
	if err == nil || !strings.Contains(fmt.Sprint(err), "walrelay migrate inbox") {
		t.Errorf("Run returned %v", err)
	}
}

func TestFromRecord(t *testing.T) {
	for _, header := range []string{"event_id", "id", "ce_id"} {
		r := &kgo.Record{
			Topic:     "orders",
			Partition: 2,
			Offset:    7,
			Key:       []byte("42"),
			Headers:   []kgo.RecordHeader{{Key: header, Value: []byte("e1")}, {Key: header, Value: []byte("theirs")}},
		}
		if e := inbox.FromRecord(r); e.ID != "e1" || string(e.Key) != "42" || e.Payload != nil || e.Offset != 7 {
			t.Errorf("%s: %+v", header, e)
		}
	}
}
