package demo

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"strconv"
	"time"

	"github.com/jackc/pgx/v5"

	"walrelay/config"
	"walrelay/internal/timing"
	"walrelay/outbox"
	"walrelay/router"
)

// ordersTable holds the service's business data. Ids start at 1001 to look realistic.
const ordersTable = `create table orders (
	id bigint generated always as identity (start with 1001) primary key,
	customer text not null,
	total numeric(10,2) not null,
	placed_at timestamptz not null default now()
)`

// One order in declineOneIn is rolled back after writing its events, which must not be published.
const declineOneIn = 10

var customers = []string{"Ada", "Edsger", "Grace", "Leslie", "Barbara", "Tony"}

// kinds are the events of an order, in sequence. Each order writes the first one or more.
var kinds = []struct{ aggregate, event string }{
	{"Order", "OrderCreated"},
	{"Payment", "PaymentAuthorized"},
	{"Order", "OrderConfirmed"},
}

// shop is an ordinary service that writes each order and its events in one transaction. It is not
// safe for concurrent use.
type shop struct {
	conn   *pgx.Conn
	outbox *outbox.Appender
	rate   float64
	events *ledger
}

func newShop(cfg config.Config, conn *pgx.Conn, rate float64, events *ledger) (*shop, error) {
	appender, err := outbox.NewAppender(cfg.Outbox)
	if err != nil {
		return nil, err
	}
	return &shop{conn: conn, outbox: appender, rate: rate, events: events}, nil
}

// topics returns the topics to which the relay will route the events.
func (s *shop) topics(cfg router.Config) ([]string, error) {
	if s.rate == 0 {
		return nil, nil
	}

	r, err := router.New(cfg, database)
	if err != nil {
		return nil, config.Problems{err}
	}

	var topics []string
	for _, k := range kinds {
		var rec router.Record
		ev := outbox.Event{AggregateType: []byte(k.aggregate), AggregateID: []byte("1"), EventType: []byte(k.event)}
		if err := r.Route(&ev, &rec); err != nil {
			return nil, err
		}
		if !slices.Contains(topics, rec.Topic) {
			topics = append(topics, rec.Topic)
		}
	}

	return topics, nil
}

// run writes orders at the configured event rate until ctx is done, or for d if d is positive. The first
// order is not timed: it has every kind of event, so that the relay loads the metadata of each topic.
func (s *shop) run(ctx context.Context, d time.Duration) error {
	if _, err := s.conn.Exec(context.WithoutCancel(ctx), ordersTable); err != nil {
		return fmt.Errorf("create the table of orders: %w", err)
	}
	if err := s.order(context.WithoutCancel(ctx), len(kinds)); err != nil {
		return fmt.Errorf("place the first order: %w", err)
	}

	s.events.await(ctx, drainWait)
	s.events.startTiming()

	ctx, cancel := until(ctx, context.Background(), d)
	defer cancel()

	next := time.Now()
	for ctx.Err() == nil {
		n := 1 + rand.IntN(len(kinds))
		// Canceling a transaction would leave its outcome unknown.
		if err := s.order(context.WithoutCancel(ctx), n); err != nil {
			return fmt.Errorf("place an order: %w", err)
		}

		next = next.Add(time.Duration(float64(n) / s.rate * float64(time.Second)))
		_ = timing.Sleep(ctx, time.Until(next)) // the loop checks ctx
	}

	return nil
}

var errDeclined = errors.New("card declined")

// order writes one order and its first n events in one transaction.
func (s *shop) order(ctx context.Context, n int) error {
	ctx, cancel := context.WithTimeout(ctx, drainWait)
	defer cancel()

	var ids []outbox.EventID
	err := pgx.BeginFunc(ctx, s.conn, func(tx pgx.Tx) error {
		customer := customers[rand.IntN(len(customers))]
		cents := 100 + rand.IntN(20_000)
		var id int64
		err := tx.QueryRow(ctx, `insert into orders (customer, total) values ($1, $2::numeric / 100) returning id`, customer, cents).Scan(&id)
		if err != nil {
			return err
		}

		for i, k := range kinds[:n] {
			d := outbox.Draft{
				AggregateType: k.aggregate, EventType: k.event, AggregateID: strconv.FormatInt(id, 10),
				Payload: fmt.Sprintf(`{"order": %d, "customer": %q, "total": %d.%02d, "step": %d}`, id, customer, cents/100, cents%100, i+1),
			}
			if k.aggregate == "Payment" {
				// A payment has its own id but is keyed by its order's id.
				d.PartitionKey = d.AggregateID
				d.AggregateID = "pay-" + d.AggregateID
			}

			event, err := s.outbox.Append(ctx, tx, d)
			if err != nil {
				return err
			}

			s.events.written(event, k.event)
			ids = append(ids, event)
		}

		if id%declineOneIn == 0 {
			return errDeclined
		}
		return nil
	})

	switch {
	case errors.Is(err, errDeclined):
		s.events.rolledBack(ids)
		return nil
	case err != nil:
		return err
	}

	s.events.committed(ids, time.Now())
	return nil
}
