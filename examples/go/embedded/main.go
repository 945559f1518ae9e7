// Embedded creates the outbox and publishes it from its own process, until SIGTERM or SIGINT.
package main

import (
	"cmp"
	"context"
	"log"
	"log/slog"
	"net"
	"net/http"
	"os"
	"os/signal"
	"syscall"

	"walrelay/runner"
)

func main() {
	ctx, stop := signal.NotifyContext(context.Background(), syscall.SIGTERM, os.Interrupt)
	defer stop()

	listener, err := net.Listen("tcp", cmp.Or(os.Getenv("HTTP_ADDR"), "127.0.0.1:8080"))
	if err != nil {
		log.Fatal(err)
	}
	log.Printf("metrics, probes and status on %s", listener.Addr())

	if err := run(ctx, listener); err != nil {
		log.Fatal(err)
	}
}

func run(ctx context.Context, listener net.Listener) error {
	o, err := runner.FromEnv(os.Environ(), slog.Default())
	if err != nil {
		return err
	}
	if err := runner.Migrate(ctx, o); err != nil {
		return err
	}
	r, err := runner.New(o)
	if err != nil {
		return err
	}
	go http.Serve(listener, r.Handler())
	return r.Run(ctx)
}
