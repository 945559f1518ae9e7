package inbox_test

import (
	"context"
	"encoding/json"
	"fmt"
	"log"
	"os"
	"os/signal"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgxpool"
	"github.com/twmb/franz-go/pkg/kgo"

	"walrelay/inbox"
)

// This program creates one invoice per order, even if Kafka redelivers the event, until it is interrupted.
func Example() {
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt)
	defer stop()

	pool, err := pgxpool.New(ctx, os.Getenv("DATABASE_URL"))
	if err != nil {
		log.Fatal(err)
	}
	defer pool.Close()

	events, err := inbox.New(pool, inbox.Config{Consumer: "billing"})
	if err != nil {
		log.Fatal(err)
	}

	billing := inbox.Consumer[pgx.Tx]{Inbox: events, Handle: func(ctx context.Context, tx pgx.Tx, e inbox.Event) error {
		_, err := tx.Exec(ctx, "INSERT INTO invoices (order_id) VALUES ($1)", e.AggregateID)
		return err
	}}
	err = billing.Run(ctx, kgo.SeedBrokers("localhost:9092"), kgo.ConsumeTopics("shop.order"))
	if err != nil {
		log.Fatal(err)
	}
}

// Insert the invoices of up to 100 events with one statement.
func ExampleConsumer_batches() {
	run := func(ctx context.Context, in *inbox.Inbox[pgx.Tx]) error {
		billing := inbox.Consumer[pgx.Tx]{Inbox: in, HandleBatch: func(ctx context.Context, tx pgx.Tx, events []inbox.Event) error {
			var orders []string
			for _, e := range events {
				orders = append(orders, e.AggregateID)
			}
			_, err := tx.Exec(ctx, "INSERT INTO invoices (order_id) SELECT unnest($1::text[])", orders)
			return err
		}}
		return billing.Run(ctx, kgo.SeedBrokers("localhost:9092"), kgo.ConsumeTopics("shop.order.created"))
	}
	_ = run
}

// A payload that cannot be parsed is dead-lettered at once. A failed statement gets all its tries.
func ExamplePermanent() {
	handle := func(ctx context.Context, tx pgx.Tx, e inbox.Event) error {
		var order struct{ Total json.Number }
		if err := json.Unmarshal(e.Data(), &order); err != nil {
			return inbox.Permanent(fmt.Errorf("parse the order: %w", err))
		}
		_, err := tx.Exec(ctx, "INSERT INTO invoices (order_id, total) VALUES ($1, $2)", e.AggregateID, order.Total.String())
		return err
	}
	fmt.Println(handle(context.Background(), nil, inbox.Event{Payload: []byte(`{"total":`)}))
	// Output: parse the order: unexpected end of JSON input
}

// In your own poll loop, commit a record's offset after Process returns nil.
func ExampleInbox_Process() {
	handle := func(ctx context.Context, events *inbox.Inbox[pgx.Tx], r *kgo.Record) error {
		e := inbox.FromRecord(r)
		return events.Process(ctx, e, func(tx pgx.Tx) error {
			_, err := tx.Exec(ctx, "UPDATE customers SET orders = orders + 1 WHERE id = $1", string(e.Key))
			return err
		})
	}
	_ = handle
}
