package main

import (
	"fmt"
	"os"
	"slices"
	"time"

	"walrelay/test/worker"
)

const (
	workerCommand = "polling-worker" // subcommand that runs the worker
	workerBatch   = 500
	workerPause   = 50 * time.Millisecond
)

// pollingWorker publishes the outbox with a typical hand-written polling loop. With the argument uuidPhase, the ids are UUIDs.
func pollingWorker(args []string) error {
	if slices.Contains(args, uuidPhase) {
		return runWorker[[16]byte]("created_at")
	}
	return runWorker[int64]("id")
}

func runWorker[ID any](order string) error {
	w := worker.Worker[ID]{
		Take: fmt.Sprintf(`SELECT id, event_id::text AS event, aggregate_type AS type, aggregate_id AS key, payload::text AS payload
			FROM outbox WHERE published_at IS NULL ORDER BY %s LIMIT %d FOR UPDATE SKIP LOCKED`, order, workerBatch),
		Mark: "UPDATE outbox SET published_at = now() WHERE id = ANY($1)",
		Topic: func(typ string) string {
			return os.Getenv("ROUTER_SERVICE") + "." + typ + ".created"
		},
		Pause: workerPause,
	}
	return w.Run()
}
