// Package histories tests migrations of the outbox while events wait in the slot, the table or the dead-letter table.
//
// A history is a sequence of writes, actions of an operator and migrations. After its last step, the test follows
// the advice that the relay prints, and then requires every event on Kafka, unchanged and in order.
package histories

import (
	"flag"
	"fmt"
	"os"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"walrelay/test/integration/fixture"
)

var (
	searchFor = flag.Duration("histories.for", 0, "how long TestSearch starts new histories")
	firstSeed = flag.Uint64("histories.seed", 1, "the first seed of TestSearch")
	workers   = flag.Int("histories.workers", 4, "how many histories TestSearch runs at a time")
	given     = flag.String("histories.run", "", "the history for TestHistories, as a failure prints it")
)

func TestMain(m *testing.M) { os.Exit(fixture.Run(m)) }

// reduced holds histories that have revealed a fault, without the steps that the fault did not need.
var reduced = map[string]string{
	"replaced payload of a dead letter": "default wal delete at-least-once UTC pause insert:a sync @replace-payload",
	"renamed payload of a deleted row":  "debezium wal keep at-least-once UTC sync stop transient:a @rename-payload @payload-jsonb",
	"old columns of an excluded row":    "status wal keep at-least-once UTC sync stop excluded:a insert:a @replace-payload",
	"renamed key of a deleted row":      "default wal mark at-least-once UTC sync stop transient:a @drop-spare @rename-key insert:a",
	"renamed label of a status":         "status wal keep exactly-once UTC sync stop @status-enum insert:a @relabel-status insert:a",
	"renamed text of a status":          "status wal mark at-least-once UTC sync stop insert:a transient:a @relabel-status insert:a",
	"time zone of a dead letter":        "orm polling mark at-least-once Europe/Berlin pause insert:a sync @created-tz",
}

func TestHistories(t *testing.T) {
	lines := reduced
	if *given != "" {
		lines = map[string]string{"given": *given}
	}

	for name, line := range lines {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			run(t, parseHistory(t, line))
		})
	}
}

func TestSearch(t *testing.T) {
	if *searchFor == 0 {
		t.Skip("set -histories.for to search")
	}

	end := time.Now().Add(*searchFor)
	var started atomic.Uint64
	var group sync.WaitGroup
	for range *workers {
		group.Go(func() {
			for time.Now().Before(end) {
				seed := *firstSeed + started.Add(1) - 1
				t.Run(fmt.Sprint("seed-", seed), func(t *testing.T) { run(t, generate(seed)) })
			}
		})
	}

	group.Wait()
	t.Logf("ran %d histories", started.Load())
}

func run(t *testing.T, h history) {
	t.Logf("to repeat this history: -run TestHistories -histories.run='%s'", h)
	w := newWorld(t, h)
	w.do(h.steps...)
	w.deliver()
	w.check()
}
