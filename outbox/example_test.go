package outbox_test

import (
	"context"
	"database/sql"
	"log"
	"os"

	"github.com/jackc/pgx/v5"
	"go.opentelemetry.io/otel/propagation"

	"walrelay/outbox"
)

// This program writes one event to an outbox that walrelay migrate up has created.
func Example() {
	ctx := context.Background()
	db, err := pgx.Connect(ctx, os.Getenv("DATABASE_URL"))
	if err != nil {
		log.Fatal(err)
	}
	defer db.Close(ctx)

	events, err := outbox.NewAppender(outbox.Config{})
	if err != nil {
		log.Fatal(err)
	}

	order := map[string]any{"total": 990}
	err = pgx.BeginFunc(ctx, db, func(tx pgx.Tx) error {
		_, err := events.Append(ctx, tx, outbox.Draft{AggregateType: "Order", AggregateID: "42", EventType: "OrderPlaced", Payload: order})
		return err
	})
	if err != nil {
		log.Fatal(err)
	}
}

// An order and its event are committed together.
func ExampleAppender_Append() {
	events, err := outbox.NewAppender(outbox.Config{}) // the default table is public.outbox
	if err != nil {
		panic(err)
	}

	placeOrder := func(ctx context.Context, db *pgx.Conn, orderID string, total int) error {
		return pgx.BeginFunc(ctx, db, func(tx pgx.Tx) error {
			if _, err := tx.Exec(ctx, "INSERT INTO orders (id, total) VALUES ($1, $2)", orderID, total); err != nil {
				return err
			}

			_, err := events.Append(ctx, tx, outbox.Draft{
				AggregateType: "Order",
				AggregateID:   orderID,
				EventType:     "OrderPlaced",
				Payload:       map[string]any{"id": orderID, "total": total},
				Headers:       map[string]string{"tenant": "eu-1"},
			})
			return err
		})
	}
	_ = placeOrder
}

// With database/sql, delete a user and append a tombstone (a nil payload) in one transaction.
func ExampleAppender_AppendSQL() {
	events, err := outbox.NewAppender(outbox.Config{Table: "shop.outbox"})
	if err != nil {
		panic(err)
	}

	forgetUser := func(ctx context.Context, db *sql.DB, userID string) error {
		tx, err := db.BeginTx(ctx, nil)
		if err != nil {
			return err
		}
		defer tx.Rollback()
		if _, err := tx.ExecContext(ctx, "DELETE FROM users WHERE id = $1", userID); err != nil {
			return err
		}
		if _, err := events.AppendSQL(ctx, tx, outbox.Draft{AggregateType: "User", AggregateID: userID, EventType: "UserForgotten"}); err != nil {
			return err
		}
		return tx.Commit()
	}
	_ = forgetUser
}

// Write many events with one COPY and propagate the trace context. Pass otel.GetTextMapPropagator()
// if the program has configured one.
func ExampleAppender_AppendAll() {
	events, err := outbox.NewAppender(outbox.Config{})
	if err != nil {
		panic(err)
	}

	events = outbox.Traced(events, propagation.TextMapPropagator(propagation.TraceContext{}))
	closeOrders := func(ctx context.Context, tx pgx.Tx, orderIDs []string) error {
		var drafts []outbox.Draft
		for _, id := range orderIDs {
			drafts = append(drafts, outbox.Draft{AggregateType: "Order", AggregateID: id, EventType: "OrderClosed", Payload: struct{}{}})
		}
		_, err := events.AppendAll(ctx, tx, drafts)
		return err
	}
	_ = closeOrders
}

// Write the event as a logical message, which leaves no row to vacuum. The relay and "walrelay migrate
// up" need REPLICATION_MESSAGE_PREFIX.
func ExampleAppender_Emit() {
	events, err := outbox.NewAppender(outbox.Config{})
	if err != nil {
		panic(err)
	}

	shipOrder := func(ctx context.Context, db *pgx.Conn, orderID string) error {
		return pgx.BeginFunc(ctx, db, func(tx pgx.Tx) error {
			if _, err := tx.Exec(ctx, "UPDATE orders SET shipped = true WHERE id = $1", orderID); err != nil {
				return err
			}
			_, err := events.Emit(ctx, tx, outbox.Draft{AggregateType: "Order", AggregateID: orderID, EventType: "OrderShipped", Payload: struct{}{}})
			return err
		})
	}
	_ = shipOrder
}
