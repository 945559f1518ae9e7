package compare

import (
	"context"
	"crypto/rand"
	"fmt"
	"log/slog"
	"strings"
	"sync/atomic"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/twmb/franz-go/pkg/kgo"
	"golang.org/x/sync/errgroup"

	"walrelay/cmd/walrelay/internal/cli"
	"walrelay/internal/timing"
	"walrelay/outbox"
	"walrelay/outbox/identity"
	"walrelay/postgres"
)

// perWriter is the transactions per second assigned to one connection. It is low because each commit
// waits for a WAL flush.
const perWriter = 100

// write commits transactions at the configured rate for the given duration.
func (m *measurement) write(ctx context.Context, began time.Time, length time.Duration) error {
	rate := float64(m.setup.o.Rate) / float64(m.setup.o.PerTx) // transactions a second
	total := int64(length.Seconds() * rate)
	var next atomic.Int64
	group, ctx := errgroup.WithContext(ctx)
	for range 1 + int(rate)/perWriter {
		group.Go(func() error {
			conn, err := postgres.ConnectURL(ctx, m.setup.o.Config.Database.URL)
			if err != nil {
				return fmt.Errorf("connect a writer: %w", err)
			}
			defer conn.Close(context.WithoutCancel(ctx))

			for {
				i := next.Add(1) - 1
				if i >= total {
					return nil
				}

				due := began.Add(time.Duration(float64(i) / rate * float64(time.Second)))
				if err := timing.Sleep(ctx, time.Until(due)); err != nil {
					return err
				}
				if err := m.commit(ctx, conn, int(i)); err != nil {
					return err
				}
			}
		})
	}
	return group.Wait()
}

// commit inserts the events of transaction n with one statement.
func (m *measurement) commit(ctx context.Context, conn *pgx.Conn, n int) error {
	ids := make([]outbox.EventID, m.setup.o.PerTx)
	texts := make([]string, len(ids))
	keys := make([]string, len(ids))
	for i := range ids {
		rand.Read(ids[i][:]) // never fails
		texts[i] = ids[i].String()
		keys[i] = fmt.Sprint("customer-", (n*len(ids)+i)%1000)
	}

	m.journal.expect(ids, time.Now())
	_, err := conn.Exec(ctx, `INSERT INTO `+m.table.SQL()+` (event_id, aggregate_type, aggregate_id, event_type, payload)
		SELECT id::uuid, 'order', key, 'OrderCreated', jsonb_build_object('pad', $3::text) FROM unnest($1::text[], $2::text[]) AS e (id, key)`,
		texts, keys, m.pad)
	at := time.Now()
	if err != nil {
		return fmt.Errorf("commit: %w", err)
	}

	for _, id := range ids {
		m.journal.note(id, committed, at)
	}

	return nil
}

// padding returns the filler for a payload of about the given size.
func padding(payload int) string { return strings.Repeat("x", max(0, payload-len(`{"pad": ""}`))) }

// consume records the arrival of each event until ctx is done.
func (m *measurement) consume(ctx context.Context) error {
	client, err := cli.KafkaClient(m.setup.o.Config.Kafka, slog.New(slog.DiscardHandler), kgo.ConsumeTopics(m.topic),
		kgo.ConsumeResetOffset(kgo.NewOffset().AtStart()), kgo.MetadataMinAge(100*time.Millisecond), kgo.FetchMaxWait(100*time.Millisecond))
	if err != nil {
		return fmt.Errorf("create a consumer: %w", err)
	}
	defer client.Close()

	for ctx.Err() == nil {
		fetches := client.PollFetches(ctx)
		at := time.Now()
		for r := range fetches.RecordsAll() {
			if id, ok := outbox.ParseEventID(identity.Header(r, "event_id")); ok {
				m.journal.note(id, consumed, at)
			}
		}
	}

	return nil
}
