package delivery

import (
	"context"
	"fmt"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"
	"golang.org/x/sync/errgroup"

	"walrelay/test/harness/oracle"
	"walrelay/test/integration/fixture"
)

// maxBacklog is what a pacedLoad writes in a second. A relay starts in less time, unless the machine is overloaded.
const maxBacklog = 600

// pacedLoad writes like oracle.Load{Rows: 3}, but pauses while maxBacklog rows are pending. So its cost does not grow
// with the time that a relay takes to start.
type pacedLoad struct {
	writers []*oracle.Writer
	paused  atomic.Bool
	cancel  context.CancelFunc
	group   errgroup.Group
}

func startPacedLoad(t *testing.T, f *fixture.Fixture) *pacedLoad {
	t.Helper()
	conn := f.DB.Connect(t)
	l := &pacedLoad{}
	for range 4 {
		l.writers = append(l.writers, f.Writer(t))
	}

	ctx, cancel := context.WithCancel(t.Context())
	l.cancel = cancel
	t.Cleanup(func() { l.stop(t) })
	l.group.Go(func() error { return l.pace(ctx, conn) })
	for number := range l.writers {
		l.group.Go(func() error { return l.write(ctx, number) })
	}
	return l
}

// stop ends the load and returns what was committed.
func (l *pacedLoad) stop(t *testing.T) (committed []oracle.Committed) {
	t.Helper()
	l.cancel()
	if err := l.group.Wait(); err != nil {
		t.Errorf("load: %v", err)
	}

	for _, w := range l.writers {
		committed = append(committed, w.Committed()...)
	}
	return committed
}

func (l *pacedLoad) pace(ctx context.Context, conn *pgx.Conn) error {
	return repeat(ctx, 100*time.Millisecond, func(ctx context.Context) error {
		var pending int
		if err := conn.QueryRow(ctx, "SELECT count(*) FROM outbox WHERE published_at IS NULL").Scan(&pending); err != nil {
			return fmt.Errorf("count the pending rows: %w", err)
		}
		l.paused.Store(pending >= maxBacklog)
		return nil
	})
}

func (l *pacedLoad) write(ctx context.Context, number int) error {
	written := 0
	return repeat(ctx, 20*time.Millisecond, func(ctx context.Context) error {
		if l.paused.Load() {
			return nil
		}

		events := make([]oracle.Event, 3)
		for i := range events {
			events[i] = fixture.Order(fmt.Sprintf("w%d-k%d", number, written%25))
			events[i].Payload = `"` + strings.Repeat("x", 300) + `"`
			written++
		}
		return l.writers[number].Commit(ctx, events...)
	})
}

// repeat calls step until ctx ends, which does not interrupt a call.
func repeat(ctx context.Context, pause time.Duration, step func(context.Context) error) error {
	for ctx.Err() == nil {
		stepCtx, cancel := context.WithTimeout(context.WithoutCancel(ctx), fixture.Limit)
		err := step(stepCtx)
		cancel()
		if err != nil {
			return err
		}
		time.Sleep(pause)
	}
	return nil
}
