package inbox_test

import (
	"context"
	"fmt"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgxpool"
	"github.com/twmb/franz-go/pkg/kgo"

	"walrelay/inbox"
)

// statementLog is a pgx tracer.
type statementLog struct {
	mu         sync.Mutex
	statements []string
}

func (l *statementLog) TraceQueryStart(ctx context.Context, _ *pgx.Conn, query pgx.TraceQueryStartData) context.Context {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.statements = append(l.statements, query.SQL)
	return ctx
}

func (*statementLog) TraceQueryEnd(context.Context, *pgx.Conn, pgx.TraceQueryEndData) {}

func TestStatementsPerTransaction(t *testing.T) {
	const (
		events  = 201
		atStart = 30 // at most, for the check of the functions, the retry pass and the positions
	)

	for batchSize, want := range map[int]int{
		1:   events * 4,           // BEGIN, claim, effect and COMMIT
		100: 4 + 2*5 + events - 1, // the first event is alone, and a batch also opens and closes a cursor
	} {
		t.Run(fmt.Sprint(batchSize), func(t *testing.T) {
			env := newEnv(t)
			config, err := pgxpool.ParseConfig(env.db.URL())
			check(t, err)
			var log statementLog
			config.ConnConfig.Tracer = &log
			pool, err := pgxpool.NewWithConfig(t.Context(), config)
			check(t, err)
			t.Cleanup(pool.Close)
			env.conn = pool

			var records []*kgo.Record
			for n := range events {
				records = append(records, record("a", fmt.Sprint(n)))
			}
			env.produce(t, records...)
			stop := env.start(t, inbox.Consumer[pgx.Tx]{BatchSize: batchSize, BatchTimeout: time.Hour}, kgo.AutoCommitInterval(time.Hour))
			env.await(t, claimCount, fmt.Sprint(events))
			stop()

			t.Logf("%d statements, %d of them for the events", len(log.statements), want)
			if got := len(log.statements); got < want || got > want+atStart {
				t.Errorf("%d statements, want %d and those of the start:\n%s", got, want, strings.Join(log.statements, "\n"))
			}
		})
	}
}
