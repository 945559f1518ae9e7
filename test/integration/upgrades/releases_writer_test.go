package upgrades

import (
	"context"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"

	"walrelay/test/harness/oracle"
)

// startWriter runs one statement after another on conn, each of which writes an event with the id $1 and
// the key $2. Unlike oracle.Load, it fails the test if a statement fails.
func startWriter(t *testing.T, conn *pgx.Conn, next func(n int) (sql, key string)) (stop func() []oracle.Committed) {
	ctx, cancel := context.WithCancel(t.Context())
	var committed []oracle.Committed
	done := make(chan struct{})
	go func() {
		defer close(done)
		for n := 0; ctx.Err() == nil; n++ {
			sql, key := next(n)
			event := oracle.Committed{EventID: oracle.NewID(), Key: key}
			if _, err := conn.Exec(context.WithoutCancel(ctx), sql, event.EventID, key); err != nil {
				t.Errorf("%s: %v", sql, err)
				return
			}

			committed = append(committed, event)
			select {
			case <-ctx.Done():
			case <-time.After(5 * time.Millisecond): // leaves CPU for other tests
			}
		}
	}()

	stop = func() []oracle.Committed {
		cancel()
		<-done
		return committed
	}
	t.Cleanup(func() { stop() })
	return stop
}

func insertSQL(table string) string {
	return "INSERT INTO " + table + " (event_id, aggregate_id, aggregate_type, event_type, payload) VALUES ($1, $2, 'Order', 'Created', '{}')"
}
