package relay_test

import (
	"context"
	"errors"
	"fmt"
	"log"
	"os"
	"os/signal"

	"github.com/prometheus/client_golang/prometheus"

	"walrelay/relay"
)

// This program publishes an outbox that walrelay migrate up has created, until it is interrupted.
// Package runner also reads the environment, runs the migrations, and serves the metrics, the probes and the status.
func Example() {
	o := relay.DefaultOptions()
	o.Database = "postgres://walrelay@localhost/shop"
	o.Kafka.Brokers = []string{"localhost:9092"}
	o.Registry = prometheus.DefaultRegisterer
	r, err := relay.New(o)
	if err != nil {
		log.Fatal(err)
	}

	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt)
	defer stop()
	err = r.Run(ctx)
	if fatal, ok := errors.AsType[*relay.FatalError](err); ok {
		log.Printf("%s; to fix it: %s", fatal.Reason, fatal.Remedy)
	} else if err != nil {
		log.Print(err)
	}
}

func ExampleDefaultOptions() {
	o := relay.DefaultOptions()
	fmt.Println(o.Outbox.Table, o.Relay.Mode, o.Relay.Delivery)
	// Output: public.outbox auto at-least-once
}
