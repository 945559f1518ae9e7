package chaos

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"net/url"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"
	"golang.org/x/sync/errgroup"

	"walrelay/test/harness"
	"walrelay/test/harness/oracle"
	"walrelay/test/integration/fixture"
	"walrelay/test/staterow"
)

const (
	// recoverLimit bounds recovery from a fault. It allows for a 10 s backoff, a 15 s timeout on
	// half-open connections, and topic creation.
	recoverLimit = 90 * time.Second

	// readLimit is how long the consumer may take to read what is on Kafka.
	readLimit = 10 * time.Second

	// lagLimit bounds the final catch-up after the writers have stopped.
	lagLimit = 2 * time.Minute

	messagePrefix = "outbox"
)

// world is the state of one run. Unless noted, only the test's goroutine may call its methods.
type world struct {
	t        *testing.T
	mode     string // RELAY_MODE
	delivery string // RELAY_DELIVERY
	out      io.Writer
	f        *fixture.Fixture
	seed     uint64
	began    time.Time
	until    time.Time // end of -chaos.for; only mandatory faults extend the run
	long     bool      // include the long faults, and do not shorten outages

	pg         *harness.Proxy // between the relay and PostgreSQL
	readsFrom  string         // proxied URL, without the relay's credentials
	urlFile    string         // DATABASE_URL_FILE
	services   *harness.Proxy // between writers and PostgreSQL
	writesTo   string         // the writers' URL, through the services proxy
	ledger     *ledger
	aggregates sync.Mutex     // held for a whole transaction, like an application's lock on its aggregate
	commits    sync.Mutex     // held only around COMMIT, to record the order of racingKeys writers
	slow       *oracle.Writer // for transactions that stay open
	generation int            // number of times the audit topic was deleted
	stopAudit  func()

	ctx        context.Context // for background goroutines
	group      errgroup.Group
	stop       context.CancelFunc
	stopWrites context.CancelFunc
	written    errgroup.Group

	relay  *fixture.Binary // the target of faults; the leader when a fault begins
	peer   *fixture.Binary // the other relay; nil during withoutStandby
	peak   int             // highest resident memory of any relay, in bytes
	poison []string

	spawned  []*fixture.Binary // including those that have exited
	episodes []*episode
	faults   map[string]int
	lag      time.Duration // duration of the final catch-up

	mu struct {
		sync.Mutex
		broken  []violation
		samples int
	}
}

// violation is an observed breach of a guarantee in docs/concepts/guarantees.md.
type violation struct{ guarantee, detail string }

func newWorld(t *testing.T, mode, delivery string, seed uint64, server *harness.Server, kafka *harness.Cluster) *world {
	t.Helper()
	w := &world{t: t, mode: mode, delivery: delivery, out: t.Output(), seed: seed, began: time.Now(), faults: map[string]int{}}
	w.episodes = []*episode{{kind: "startup", began: w.began}}
	settings := []fixture.Option{fixture.Set("RELAY_MODE", mode)}
	if keeps(mode) {
		settings = []fixture.Option{fixture.Set("RELAY_MODE", "wal"), fixture.Set("RELAY_AFTER_PUBLISH", "keep"),
			fixture.Set("RELAY_KEEP_DEAD_LETTERS", "true")}
	}
	if mode == messages {
		settings = append(settings, fixture.Set("REPLICATION_MESSAGE_PREFIX", messagePrefix))
	}

	w.f = fixture.New(t, append(settings, fixture.On(server), fixture.To(kafka), fixture.Notify(),
		fixture.Set("REPLICATION_RETRY_INTERVAL", "2s"), fixture.Set("RELAY_SWEEP_INTERVAL", "5s"))...)
	w.f.Setenv("RELAY_DELIVERY", w.delivery)
	w.pg, w.readsFrom = proxyFor(t, w.f.DB.URL())
	w.createRole()
	w.services, w.writesTo = proxyFor(t, w.f.DB.URL())
	var err error
	path := filepath.Join(t.TempDir(), "journal")
	if w.ledger, err = newLedger(path, w.f.Service); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		if t.Failed() {
			t.Logf("the writers' journal is kept: %s", harness.KeepLog(path, t.Name()+"-journal"))
		}
		if err := w.ledger.file.Close(); err != nil {
			t.Error(err)
		}
	})
	return w
}

// proxyFor starts a proxy for a database and returns it with the proxied URL.
func proxyFor(t *testing.T, database string) (*harness.Proxy, string) {
	t.Helper()
	u, err := url.Parse(database)
	if err != nil {
		t.Fatal(err)
	}
	p := harness.NewProxy(t)
	p.To(net.JoinHostPort(u.Hostname(), u.Port()))
	u.Host = p.Addr()
	return p, u.String()
}

// createRole creates the relay's role, which has the minimal privileges and needs TLS and a password.
func (w *world) createRole() {
	w.t.Helper()
	w.f.Grant(w.t)
	w.urlFile = filepath.Join(w.t.TempDir(), "database-url")
	w.setPassword("secret")
	w.f.Setenv("DATABASE_URL", "")
	w.f.Setenv("DATABASE_URL_FILE", w.urlFile)
	if conn, err := pgx.Connect(w.t.Context(), w.relayURL("another")); err == nil {
		conn.Close(w.t.Context())
		w.t.Fatal("the server accepts a wrong password")
	}
}

// relayURL returns the relay's connection URL with the given password.
func (w *world) relayURL(password string) string {
	u, err := url.Parse(harness.SecureURL(w.readsFrom, w.f.Role()))
	if err != nil {
		w.t.Fatal(err)
	}
	u.User = url.UserPassword(w.f.Role(), password)
	return u.String()
}

// setPassword changes the role's password, then replaces DATABASE_URL_FILE.
func (w *world) setPassword(password string) {
	w.t.Helper()
	w.f.DB.Exec(w.t, "ALTER ROLE "+w.f.Role()+" PASSWORD '"+password+"'")
	if err := os.WriteFile(w.urlFile+".new", []byte(w.relayURL(password)+"\n"), 0o600); err != nil {
		w.t.Fatal(err)
	}
	if err := os.Rename(w.urlFile+".new", w.urlFile); err != nil {
		w.t.Fatal(err)
	}
}

// begin starts the relays, consumers, slot monitor and writers.
func (w *world) begin() {
	w.ctx, w.stop = context.WithCancel(w.t.Context())
	writing, stopWrites := context.WithCancel(w.ctx)
	w.stopWrites = stopWrites
	w.t.Cleanup(func() {
		if err := w.end(); err != nil {
			w.t.Error(err)
		}
	})

	w.start()
	w.relay.Ready(w.t)
	w.peer = w.spawn()
	w.readOrders()
	w.readAudit()
	if w.mode != polling && !keeps(w.mode) { // it compares the slot with the marked rows
		w.group.Go(func() error { return w.monitorSlot(w.ctx) })
	}

	w.slow = w.writer()
	for n := range writers {
		writer := w.writer()
		w.written.Go(func() error { return w.write(writing, writer, n) })
	}
}

func (w *world) writer() *oracle.Writer {
	writer := oracle.NewWriter(w.t, w.f.DB, w.f.Table)
	writer.SetJournal(w.ledger)
	writer.SetURL(w.writesTo)
	if w.mode == messages {
		writer.MixMessages(messagePrefix)
	}
	return writer
}

// endWrites returns when no transaction is open any more.
func (w *world) endWrites() error {
	w.stopWrites()
	return w.written.Wait()
}

// end stops all background goroutines. It is idempotent.
func (w *world) end() error {
	err := w.endWrites()
	w.stop()
	return errors.Join(err, w.group.Wait())
}

// log prints a line with the time of the run.
func (w *world) log(format string, args ...any) {
	fmt.Fprintf(w.out, "%7.1fs  %s\n", time.Since(w.began).Seconds(), fmt.Sprintf(format, args...))
}

// inject announces a fault and counts it.
func (w *world) inject(kind, detail string, args ...any) {
	w.faults[kind]++
	w.episodes[len(w.episodes)-1].count(kind)
	w.log("%-28s %s", kind, fmt.Sprintf(detail, args...))
}

// violated records a violation of a guarantee. It is safe for concurrent use.
func (w *world) violated(guarantee, format string, args ...any) {
	w.mu.Lock()
	defer w.mu.Unlock()
	detail := fmt.Sprintf(format, args...)
	w.mu.broken = append(w.mu.broken, violation{guarantee, detail})
	w.log("BROKEN: %s: %s", guarantee, detail)
}

// tail returns the last lines of a log.
func tail(log string) string {
	const lines = 15
	all := strings.Split(strings.TrimSpace(log), "\n")
	return strings.Join(all[max(0, len(all)-lines):], "\n")
}

// recovered waits until everything that was committed up to now is on Kafka and confirmed to PostgreSQL. It
// returns false when that takes too long.
func (w *world) recovered() bool {
	n := w.ledger.committed()
	began := time.Now()
	ctx, cancel := context.WithTimeout(w.t.Context(), recoverLimit)
	defer cancel()
	if !w.published(ctx, n) || !w.confirmed(ctx) {
		return false
	}
	w.log("%-28s %d events written, recovered in %.1f s", "", w.ledger.committed(), time.Since(began).Seconds())
	return true
}

// published waits until the first n committed events are on Kafka.
func (w *world) published(ctx context.Context, n int) bool {
	recheck := time.After(readLimit)
	for {
		settled, moved := w.ledger.settled(n)
		if settled {
			return true
		}

		select {
		case <-moved:
		case <-time.After(time.Second): // the relay may have exited
			w.checkRunning()
		case <-recheck:
			if lost := w.marked(w.ledger.missing(n)); len(lost) > 0 {
				w.violated(delivered, "%d events are marked as published and nobody has read them: %s", len(lost), name(lost))
				return false
			}
			recheck = time.After(readLimit)
		case <-ctx.Done():
			missing := w.ledger.missing(n)
			w.violated(progress, "%d of %d events are not on Kafka %v after the last fault: %s\n%s", len(missing), n, recoverLimit, name(missing), tail(w.relay.Log()))
			return false
		}
	}
}

// marked returns the events that were marked as published more than readLimit ago.
func (w *world) marked(events []*event) (all []*event) {
	if len(events) == 0 {
		return nil
	}

	ids := make([]string, len(events))
	for i, e := range events {
		ids[i] = strconv.FormatInt(e.RowID, 10)
	}

	text := w.f.DB.Text(w.t,
		fmt.Sprintf(
			"SELECT ',' || coalesce(string_agg(id::text, ','), '') || ',' FROM outbox WHERE published_at < clock_timestamp() - interval '%d s' AND id IN (%s)",
			readLimit/time.Second, strings.Join(ids, ",")))

	for i, e := range events {
		if strings.Contains(text, ","+ids[i]+",") {
			all = append(all, e)
		}
	}
	return all
}

// confirmed waits until the slot has confirmed everything that is committed now, and notes it.
func (w *world) confirmed(ctx context.Context) bool {
	if w.mode == polling {
		return w.settled(ctx)
	}

	n := w.ledger.committed()
	written := w.f.DB.Text(w.t, "SELECT pg_current_wal_lsn()")
	err := until(ctx, "the slot has confirmed "+written, func() (bool, string) {
		w.checkRunning()
		slot := w.f.DB.Text(w.t,
			fmt.Sprintf("SELECT coalesce((SELECT (confirmed_flush_lsn >= '%s' AND phase = 'streaming') || ' ' || confirmed_flush_lsn || ' ' || phase "+
				"FROM pg_replication_slots, walrelay_state WHERE outbox = 'outbox' AND shard = "+staterow.Phase+" AND slot_name = '%s'), 'no slot')", written, w.f.Slot))
		return strings.HasPrefix(slot, "t"), slot
	})
	if err != nil {
		w.violated(progress, "%v\n%s", err, tail(w.relay.Log()))
		return false
	}
	w.ledger.confirmed(n)
	return true
}

// settled is the polling-mode equivalent of confirmed: it waits until all currently pending rows
// are marked as published.
func (w *world) settled(ctx context.Context) bool {
	n := w.ledger.committed()
	ids := w.f.DB.Text(w.t, "SELECT coalesce(string_agg(id::text, ','), '0') FROM outbox WHERE published_at IS NULL")
	err := until(ctx, "rows are marked", func() (bool, string) {
		w.checkRunning()
		left := w.f.DB.Text(w.t, "SELECT count(*) FROM outbox WHERE published_at IS NULL AND id IN ("+ids+")")
		return left == "0", left + " are not"
	})
	if err != nil {
		w.violated(progress, "%v\n%s", err, tail(w.relay.Log()))
		return false
	}
	w.ledger.confirmed(n)
	return true
}

// name formats the first five events.
func name(events []*event) string {
	var b strings.Builder
	for i, e := range events {
		if i == 5 {
			fmt.Fprintf(&b, "and %d more", len(events)-i)
			break
		}
		fmt.Fprintf(&b, "row %d %s key %q on %s; ", e.RowID, e.EventID, e.Key, e.topic)
	}
	return strings.TrimSuffix(b.String(), "; ")
}
