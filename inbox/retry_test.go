package inbox_test

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"os"
	"regexp"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgxpool"
	"github.com/twmb/franz-go/pkg/kgo"

	"walrelay/inbox"
	"walrelay/test/harness"
)

var errBug = errors.New("bug")

// logOutput is a log that can be read while the consumer runs.
type logOutput struct {
	mu   sync.Mutex
	text strings.Builder
}

func captureLog() (*slog.Logger, *logOutput) {
	var output logOutput
	return slog.New(slog.NewTextHandler(&output, nil)), &output
}

func (o *logOutput) Write(line []byte) (int, error) {
	o.mu.Lock()
	defer o.mu.Unlock()
	return o.text.Write(line)
}

func (o *logOutput) String() string {
	o.mu.Lock()
	defer o.mu.Unlock()
	return o.text.String()
}

func (o *logOutput) await(t *testing.T, text string) {
	t.Helper()
	harness.Eventually(t, "the log had "+text, func() bool { return strings.Contains(o.String(), text) })
}

// backoffs lists the event of each backoff in a log.
func backoffs(log *logOutput) string {
	var ids []string
	for _, match := range regexp.MustCompile(`event failed; will retry" event_id=(\w+)`).FindAllStringSubmatch(log.String(), -1) {
		ids = append(ids, match[1])
	}
	return strings.Join(ids, " ")
}

// observedDB counts the transactions that have begun, and refuses the next few on request.
type observedDB struct {
	inbox.PgxDB
	begun, refusals atomic.Int32
}

func (db *observedDB) Begin(ctx context.Context) (pgx.Tx, error) {
	if db.refusals.Add(-1) >= 0 {
		return nil, errUnavailable
	}
	defer db.begun.Add(1)
	return db.PgxDB.Begin(ctx)
}

// startAfterPass starts c on an empty inbox, and waits for the end of its first retry pass.
func (env *testEnv) startAfterPass(t *testing.T, c inbox.Consumer[pgx.Tx]) (db *observedDB, stop func()) {
	pool := env.conn.(*pgxpool.Pool)
	db = &observedDB{PgxDB: pool}
	env.conn = db
	stop = env.start(t, c, kgo.AllowAutoTopicCreation())
	// The first transaction checks the version of the functions.
	harness.Eventually(t, "the pass ended", func() bool { return db.begun.Load() >= 2 && pool.Stat().AcquiredConns() == 0 })
	return db, stop
}

func TestRunOfFailuresOmitsTheBackoff(t *testing.T) {
	env := newEnv(t)
	log, output := captureLog()
	var calls []string
	var db atomic.Pointer[observedDB]
	observed, stop := env.startAfterPass(t, inbox.Consumer[pgx.Tx]{Tries: 2, Log: log, Handle: func(_ context.Context, _ pgx.Tx, e inbox.Event) error {
		if e.Offset < 0 {
			return errBug // the good event has started a retry pass
		}
		if e.ID == "outage" && calls[len(calls)-1] != e.ID {
			db.Load().refusals.Store(2)
		}

		calls = append(calls, e.ID)
		if e.ID == "good" {
			return nil
		}
		return errBug
	}})

	db.Store(observed)
	for _, id := range strings.Fields("1 2 3 4 outage 5 good 6") {
		env.produce(t, record(id, id))
	}
	env.await(t, deadLetterCount, "7")
	stop()

	if got, want := strings.Join(calls, " "), "1 1 2 2 3 3 4 4 outage outage 5 5 good 6 6"; got != want {
		t.Errorf("tries: %s, want %s", got, want)
	}
	if got, want := backoffs(output), "1 2 3 outage outage 6"; got != want {
		t.Errorf("backoffs: %s, want %s", got, want)
	}
}

func TestPermanentErrorIsStoredAtOnceAndRetriedLater(t *testing.T) {
	if inbox.Permanent(nil) != nil || !errors.Is(inbox.Permanent(errBug), errBug) {
		t.Error("Permanent changes the error that it wraps")
	}

	env := newEnv(t)
	var calls atomic.Int32
	_, stop := env.startAfterPass(t, inbox.Consumer[pgx.Tx]{Tries: 5, Handle: func(_ context.Context, _ pgx.Tx, e inbox.Event) error {
		if e.Offset >= 0 { // not a retry of the stored event
			calls.Add(1)
		}
		return fmt.Errorf("parse: %w", inbox.Permanent(errBug))
	}})

	env.produce(t, record("a", "1"), record("a", "2"), record("a", "3"))
	env.await(t, deadLetterCount, "3")
	stop()
	if n := calls.Load(); n != 1 {
		t.Errorf("%d tries, want 1", n)
	}
	env.start(t, inbox.Consumer[pgx.Tx]{})
	env.await(t, orderedEffects, "a:1 a:2 a:3")
}

func TestNewEventsAreHandledDuringARetry(t *testing.T) {
	env := newEnv(t)
	env.db.Exec(t, `SELECT inbox_set_aside('billing', '1', 'orders', 'a', null, null, 'bug')`)
	env.produce(t, record("a", "2"), payment("b", "3"))
	retry := newGate("1")
	env.start(t, inbox.Consumer[pgx.Tx]{Handle: retry.handle})
	env.await(t, orderedEffects, "b:3")
	close(retry.open)
	env.await(t, orderedEffects, "b:3 a:1 a:2")
}

// The pass corrects the first event of key a and then hangs in another key, so it cannot keep up with a's traffic.
func TestCorrectedKeyReturnsToDirectHandling(t *testing.T) {
	env := newEnv(t)
	env.produce(t, record("a", "1"), record("b", "slow"), record("a", "2"), record("a", "3"), record("a", "4"), record("a", "5"))
	stop := env.start(t, inbox.Consumer[pgx.Tx]{Handle: func(ctx context.Context, tx pgx.Tx, e inbox.Event) error { return errBug }})
	env.await(t, deadLetterCount, "6")
	stop()

	pass := newGate("slow")
	env.start(t, inbox.Consumer[pgx.Tx]{Handle: pass.handle}, kgo.AllowAutoTopicCreation())
	harness.Eventually(t, "the pass hung", pass.entered.Load)
	env.produce(t, record("a", "6"), record("a", "7"), record("a", "8"), record("a", "9"), payment("p", "10"))
	env.await(t, orderedEffects+` WHERE event LIKE 'a:%'`, "a:1 a:2 a:3 a:4 a:5 a:6 a:7 a:8 a:9")
	env.await(t, deadLetterCount, "1")
}

// Event 2 finds its key blocked, but the pass finishes the key before event 2 is stored.
func TestKeyIsNotBlockedAgainAfterItsLastRetry(t *testing.T) {
	env := newEnv(t)
	env.db.Exec(t, `SELECT inbox_set_aside('billing', '1', 'orders', 'a', null, null, 'bug');
		SELECT inbox_set_aside('billing', 'slow', 'orders', 'b', null, null, 'bug')`)
	rival := env.db.Connect(t) // its uncommitted row delays the consumer's
	_, err := rival.Exec(t.Context(), `BEGIN; SELECT inbox_set_aside('billing', '2', 'orders', 'a', null, null, 'blocked')`)
	check(t, err)

	env.produce(t, record("a", "2"), payment("p", "3"))
	first := newGate("1")
	rest := newGate("slow")
	env.start(t, inbox.Consumer[pgx.Tx]{Handle: func(ctx context.Context, tx pgx.Tx, e inbox.Event) error {
		if e.ID == first.eventID {
			return first.handle(ctx, tx, e)
		}
		return rest.handle(ctx, tx, e)
	}})
	env.await(t, `SELECT count(*) FROM pg_stat_activity WHERE datname = current_database() AND wait_event = 'transactionid'`, "1")

	close(first.open)
	harness.Eventually(t, "the pass had left the key", rest.entered.Load)
	_, err = rival.Exec(t.Context(), `ROLLBACK`)
	check(t, err)
	env.await(t, orderedEffects+` WHERE event LIKE 'a:%'`, "a:1 a:2")
}

func TestPassLogsOneSummary(t *testing.T) {
	env := newEnv(t)
	env.db.Exec(t, `SELECT inbox_set_aside('billing', n::text, 'orders', n::text, null, null, 'bug') FROM generate_series(1, 6) n`)
	log, output := captureLog()
	last := newGate("6")
	stop := env.start(t, inbox.Consumer[pgx.Tx]{Log: log, Handle: func(ctx context.Context, tx pgx.Tx, e inbox.Event) error {
		if e.ID <= "3" {
			panic("bug")
		}
		return last.handle(ctx, tx, e)
	}})
	harness.Eventually(t, "the pass reached the last event", last.entered.Load)

	stop()
	if got := output.String(); strings.Count(got, "\n") != 1 || !strings.Contains(got, `"dead letters retried" handled=2 failed=3 stack=`) {
		t.Errorf("log:\n%s", got)
	}
}

func TestSingleConnectionIsShared(t *testing.T) {
	for _, kind := range []string{"own", "acquired"} {
		t.Run(kind, func(t *testing.T) {
			env := newEnv(t)
			acquired, err := env.conn.(*pgxpool.Pool).Acquire(t.Context())
			check(t, err)
			t.Cleanup(acquired.Release)

			env.conn = acquired
			if kind == "own" {
				env.conn = env.db.Connect(t)
			}

			env.db.Exec(t, `INSERT INTO inbox VALUES ('billing', 'old', 't', now() - interval '2 days');
				SELECT inbox_set_aside('billing', 'stored' || n, 'orders', 'a', null, null, 'bug') FROM generate_series(1, 100) n`)
			env.produce(t, record("a", "1"), record("b", "2"), payment("c", "3"))
			log, output := captureLog()
			stop := env.start(t, inbox.Consumer[pgx.Tx]{Keep: time.Hour, Log: log})
			env.await(t, `SELECT count(*) FROM effects`, "103")
			env.await(t, `SELECT count(*) FROM inbox WHERE event_id = 'old'`, "0")

			stop()
			if strings.Contains(output.String(), "level=WARN") {
				t.Errorf("log:\n%s", output)
			}
		})
	}
}

func TestInboxIsUpgradedUnderARunningConsumer(t *testing.T) {
	env := newEnv(t)
	released, err := os.ReadFile("../migrations/testdata/ecf6d22a/inbox.sql")
	check(t, err)

	env.db.Exec(t, `DROP TABLE inbox_dead_letter CASCADE; DROP FUNCTION inbox_first_of_key, inbox_backlog;`+string(released))
	env.db.Exec(t, `SELECT inbox_set_aside('billing', '1', 'orders', 'a', null, null, 'bug')`)
	env.produce(t, record("a", "2"), payment("b", "3"))
	log, output := captureLog()
	retry := newGate("1")
	stop := env.start(t, inbox.Consumer[pgx.Tx]{Handle: retry.handle, Log: log})
	env.await(t, orderedEffects, "b:3")
	close(retry.open)
	env.await(t, orderedEffects, "b:3 a:1 a:2")

	installInbox(t, env.db)
	env.produce(t, record("a", "2"), record("a", "4"))
	env.await(t, orderedEffects, "b:3 a:1 a:2 a:4")
	stop()
	if !strings.Contains(output.String(), "walrelay migrate inbox") {
		t.Errorf("the log does not suggest the upgrade:\n%s", output)
	}
}

func TestPartitionDoesNotWaitForTheRetryOfThePass(t *testing.T) {
	env := newEnv(t)
	env.db.Exec(t, `SELECT inbox_set_aside('billing', '1', 'orders', 'a', null, null, 'bug')`)
	env.produce(t, record("b", "2"), payment("p", "3"))
	retry := newGate("1")
	env.start(t, inbox.Consumer[pgx.Tx]{Handle: retry.handle})
	harness.Eventually(t, "the pass hung", retry.entered.Load)

	env.produce(t, record("a", "4"), record("b", "5"))
	env.await(t, orderedEffects+` WHERE event LIKE 'b:%'`, "b:2 b:5")
	close(retry.open)
	env.await(t, orderedEffects+` WHERE event LIKE 'a:%'`, "a:1 a:4")
}

func TestSlowRetriesLeaveTimeForASinglePartition(t *testing.T) {
	const timeout = 500 * time.Millisecond
	env := newEnv(t)
	env.db.Exec(t, `SELECT inbox_set_aside('billing', k, 'orders', k, null, null, 'bug') FROM unnest('{a,b}'::text[]) k`)
	starts := make(chan time.Time, 10)
	env.start(t, inbox.Consumer[pgx.Tx]{Handle: func(context.Context, pgx.Tx, inbox.Event) error {
		starts <- time.Now()
		time.Sleep(timeout)
		return errBug
	}})

	harness.Eventually(t, "both were retried", func() bool { return len(starts) >= 2 })
	first := <-starts
	second := <-starts
	if pause := second.Sub(first) - timeout; pause < timeout {
		t.Errorf("the pass paused for %s after a retry of %s", pause, timeout)
	}
}
