// Package worker implements a conventional outbox poller for benchmarks and cutover tests. In one
// transaction it locks the oldest pending rows, produces them and marks them as published.
package worker

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"fmt"
	"os"
	"os/signal"
	"strings"
	"syscall"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/twmb/franz-go/pkg/kgo"
)

// Worker polls one table, whose row ids have the Go type ID.
type Worker[ID any] struct {
	Take  string // SQL for the next rows: id, event, type, key and payload, the last four as text
	Mark  string // SQL that marks the rows whose ids are in $1
	Topic func(typ string) string
	Pause time.Duration // sleep after an empty poll
}

type event[ID any] struct {
	ID                        ID
	Event, Type, Key, Payload string
}

// Run publishes from DATABASE_URL to KAFKA_BROKERS. On SIGTERM it finishes the batch and returns.
func (w *Worker[ID]) Run() error {
	stop, done := signal.NotifyContext(context.Background(), syscall.SIGTERM)
	defer done()
	ctx := context.WithoutCancel(stop)
	conn, err := pgx.Connect(ctx, os.Getenv("DATABASE_URL"))
	if err != nil {
		return err
	}
	defer conn.Close(ctx)

	client, err := newClient()
	if err != nil {
		return err
	}
	defer client.Close()

	for stop.Err() == nil {
		n := 0
		err := pgx.BeginFunc(ctx, conn, func(tx pgx.Tx) (err error) {
			n, err = w.batch(ctx, tx, client)
			return err
		})
		if err != nil {
			return err
		}
		if n == 0 {
			time.Sleep(w.Pause)
		}
	}
	return nil
}

// newClient uses TLS if KAFKA_TLS_CA_FILE is set.
func newClient() (*kgo.Client, error) {
	opts := []kgo.Opt{kgo.SeedBrokers(strings.Split(os.Getenv("KAFKA_BROKERS"), ",")...)}
	if path := os.Getenv("KAFKA_TLS_CA_FILE"); path != "" {
		certificates, err := os.ReadFile(path)
		if err != nil {
			return nil, err
		}
		roots := x509.NewCertPool()
		roots.AppendCertsFromPEM(certificates)
		opts = append(opts, kgo.DialTLSConfig(&tls.Config{RootCAs: roots}))
	}
	return kgo.NewClient(opts...)
}

func (w *Worker[ID]) batch(ctx context.Context, tx pgx.Tx, client *kgo.Client) (int, error) {
	rows, err := tx.Query(ctx, w.Take)
	if err != nil {
		return 0, err
	}

	events, err := pgx.CollectRows(rows, pgx.RowToStructByName[event[ID]])
	if err != nil {
		return 0, err
	}
	if len(events) == 0 {
		return 0, nil
	}

	var ids []ID
	var records []*kgo.Record
	for _, e := range events {
		ids = append(ids, e.ID)
		records = append(records, &kgo.Record{
			Topic:   w.Topic(e.Type),
			Key:     []byte(e.Key),
			Value:   []byte(e.Payload),
			Headers: []kgo.RecordHeader{{Key: "message-id", Value: []byte(e.Event)}},
		})
	}

	if err := client.ProduceSync(ctx, records...).FirstErr(); err != nil {
		return 0, fmt.Errorf("produce batch: %w", err)
	}
	_, err = tx.Exec(ctx, w.Mark, ids)
	return len(ids), err
}
