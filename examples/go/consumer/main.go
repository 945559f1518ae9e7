// Consumer creates one invoice per order, even if Kafka redelivers the event.
// If METRICS_ADDR is set, such as :8081, it serves /metrics and /readyz there.
package main

import (
	"context"
	"encoding/json"
	"log"
	"net"
	"net/http"
	"os"
	"os/signal"
	"strings"
	"syscall"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgxpool"
	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/promhttp"
	"github.com/twmb/franz-go/pkg/kgo"

	"walrelay/inbox"
)

func main() {
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	defer stop()

	if err := run(ctx); err != nil {
		log.Fatal(err)
	}
}

func run(ctx context.Context) error {
	db, err := pgxpool.New(ctx, os.Getenv("DATABASE_URL"))
	if err != nil {
		return err
	}
	defer db.Close()

	events, err := inbox.New(db, inbox.Config{Consumer: "billing-go"})
	if err != nil {
		return err
	}

	billing := inbox.Consumer[pgx.Tx]{Inbox: events, Handle: invoice, Keep: 30 * 24 * time.Hour, Registry: prometheus.DefaultRegisterer}
	if addr := os.Getenv("METRICS_ADDR"); addr != "" {
		listener, err := net.Listen("tcp", addr)
		if err != nil {
			return err
		}
		defer listener.Close()
		go http.Serve(listener, monitoring(billing.Ready))
	}

	return billing.Run(ctx, kgo.SeedBrokers(strings.Split(os.Getenv("KAFKA_BROKERS"), ",")...),
		kgo.ConsumeTopics(strings.Split(os.Getenv("TOPIC"), ",")...), kgo.SessionTimeout(6*time.Second))
}

func monitoring(ready func() error) http.Handler {
	mux := http.NewServeMux()
	mux.Handle("/metrics", promhttp.Handler())
	mux.HandleFunc("/readyz", func(w http.ResponseWriter, _ *http.Request) {
		if err := ready(); err != nil {
			http.Error(w, err.Error(), http.StatusServiceUnavailable)
		}
	})
	return mux
}

func invoice(ctx context.Context, tx pgx.Tx, e inbox.Event) error {
	if e.Type != "OrderCreated" && e.Type != "" {
		return nil // skip other types; without a type header, the topic implies the type
	}
	data := e.Data()
	if data == nil {
		return nil // a tombstone needs no invoice
	}

	order := struct {
		ID    string
		Total json.Number
	}{ID: string(e.Key)}
	if err := json.Unmarshal(data, &order); err != nil {
		return err
	}

	_, err := tx.Exec(ctx, "insert into invoices values ($1, $2)", order.ID, order.Total.String())
	return err
}
