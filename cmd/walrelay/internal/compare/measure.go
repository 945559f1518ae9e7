package compare

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"os"
	"os/exec"
	"slices"
	"strings"
	"sync"
	"syscall"
	"time"

	"github.com/jackc/pgerrcode"
	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"
	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kerr"
	"golang.org/x/sync/errgroup"

	"walrelay/internal/localdev/child"
	"walrelay/internal/timing"
	"walrelay/migrations"
	"walrelay/outbox"
	"walrelay/postgres"
	"walrelay/postgres/searchpath"
	"walrelay/postgres/slot"
)

// setup is the state shared by the measurements of a run.
type setup struct {
	o      Options
	conn   *pgx.Conn
	admin  *kadm.Client
	schema string
	suffix string // makes object names unique
	noWAL  string // why the mode wal cannot be measured, or ""
}

// measurement measures one mode or, if mode is nil, the baseline without a relay.
type measurement struct {
	setup    setup
	mode     *Mode
	table    outbox.Table
	slot     string
	topic    string
	replicas int16 // of the topic
	pad      string
	journal  *journal
	log      logBuffer // the relay's standard error
}

// logBuffer is a text buffer that is safe for concurrent use.
type logBuffer struct {
	mu   sync.Mutex
	text strings.Builder
}

func (lb *logBuffer) Write(b []byte) (int, error) {
	lb.mu.Lock()
	defer lb.mu.Unlock()
	return lb.text.Write(b)
}

func (lb *logBuffer) String() string {
	lb.mu.Lock()
	defer lb.mu.Unlock()
	return lb.text.String()
}

// outboxColumns returns the default column mapping, which the temporary table always uses.
func outboxColumns() outbox.Columns {
	return outbox.Columns{ID: "id", EventID: "event_id", AggregateType: "aggregate_type", AggregateID: "aggregate_id", EventType: "event_type",
		Payload: "payload", Headers: "headers", Topic: "topic", PartitionKey: "partition_key", CreatedAt: "created_at", PublishedAt: "published_at"}
}

// isOutboxSetting reports whether a setting describes the user's outbox or its routing, and so must
// not apply to the temporary table.
func isOutboxSetting(setting string) bool {
	return strings.HasPrefix(setting, "OUTBOX_") || strings.HasPrefix(setting, "ROUTER_")
}

func (s setup) measure(ctx context.Context, mode *Mode) (result Result, err error) {
	name := "walrelay_compare_" + s.suffix
	m := &measurement{setup: s, mode: mode, table: outbox.Table{Schema: s.schema, Name: name}, slot: name, pad: padding(s.o.Payload), journal: newJournal()}
	if mode != nil {
		m.topic = topicPrefix + s.suffix + "." + strings.ReplaceAll(mode.Name, "+", "-")
	}
	defer func() { err = errors.Join(err, m.drop(context.WithoutCancel(ctx))) }()

	if err := m.create(ctx); err != nil {
		return result, err
	}

	if mode == nil {
		return m.baseline(ctx)
	}

	result, err = m.withRelay(ctx)
	result.replicas = m.replicas
	return result, err
}

// create creates the table, the topic, and the publication or trigger that the mode needs.
func (m *measurement) create(ctx context.Context) error {
	files, err := migrations.All(migrations.Options{Table: m.table, Columns: outboxColumns(), Publication: m.slot})
	if err != nil {
		return err
	}

	wanted := map[string]bool{"0001_outbox": true, "0002_publication": m.mode != nil && m.mode.slot, "0003_notify": m.mode != nil && m.mode.notify}
	if wanted["0002_publication"] && m.setup.noWAL != "" {
		return &unavailableError{m.setup.noWAL}
	}

	for _, f := range files {
		if !wanted[f.Name] {
			continue
		}

		if _, err := m.setup.conn.PgConn().Exec(ctx, f.SQL).ReadAll(); err != nil {
			if pg, ok := errors.AsType[*pgconn.PgError](err); ok && pg.Code == pgerrcode.InsufficientPrivilege && f.Name != "0001_outbox" {
				return &unavailableError{"the DATABASE_URL role lacks a privilege: " + pg.Message}
			}
			return fmt.Errorf("create %s: %w", f.Makes, err)
		}
	}

	if m.topic == "" {
		return nil
	}

	created, err := m.setup.admin.CreateTopic(ctx, -1, -1, nil, m.topic)
	if err != nil {
		return fmt.Errorf("create topic %s: %w", m.topic, err)
	}

	m.replicas = created.ReplicationFactor
	return nil
}

// drop removes the measurement's objects, ignoring those that do not exist.
func (m *measurement) drop(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, dropLimit)
	defer cancel()

	conn, err := postgres.ConnectURL(ctx, m.setup.o.Database) // cancellation may have closed m.conn
	if err != nil {
		return fmt.Errorf("drop table %s, slot and publication %s: %w", m.table, m.slot, err)
	}
	defer conn.Close(ctx)

	errs := []error{m.dropSlot(ctx, conn)}
	for _, sql := range []string{
		"DROP PUBLICATION IF EXISTS " + pgx.Identifier{m.slot}.Sanitize(),
		"DROP TABLE IF EXISTS " + m.table.SQL(),
		"DROP FUNCTION IF EXISTS " + pgx.Identifier{m.table.Schema, m.table.Name + "_notify"}.Sanitize(),
	} {
		if _, err := conn.Exec(ctx, searchpath.ForEventTriggers(sql)); err != nil {
			errs = append(errs, fmt.Errorf("%s: %w", sql, err))
		}
	}

	if m.topic != "" {
		if resp, err := m.setup.admin.DeleteTopics(ctx, m.topic); err != nil {
			errs = append(errs, fmt.Errorf("delete topic %s: %w", m.topic, err))
		} else if err := resp.Error(); err != nil && !errors.Is(err, kerr.UnknownTopicOrPartition) {
			errs = append(errs, fmt.Errorf("delete topic %s: %w", m.topic, err))
		}
	}

	return errors.Join(errs...)
}

// dropSlot drops the measurement's own slot. This is routine cleanup, so it is not logged.
func (m *measurement) dropSlot(ctx context.Context, conn *pgx.Conn) error {
	return slot.Apply(ctx, conn, slog.New(slog.DiscardHandler), slot.Change{
		Slot: m.slot, Owner: slot.Owner{Table: m.table, Publication: m.slot}, Reason: "walrelay compare has finished", Grace: 5 * time.Second,
	})
}

// baseline measures the cost of the writers without a relay, for a quarter of the duration.
func (m *measurement) baseline(ctx context.Context) (Result, error) {
	before, err := m.count(ctx)
	if err != nil {
		return Result{}, err
	}

	from, err := m.position(ctx)
	if err != nil {
		return Result{}, err
	}

	if err := m.write(ctx, time.Now(), max(2*time.Second, m.setup.o.For/4)); err != nil {
		return Result{}, err
	}

	to, err := m.position(ctx)
	if err != nil {
		return Result{}, err
	}

	r := Result{Mode: "writers alone", Events: m.journal.count()}
	r.Cost, err = m.costSince(ctx, before)
	r.Cost.WAL = float64(to-from) / float64(max(1, r.Events))
	return r, err
}

// withRelay starts the relay, measures it under load and stops it.
func (m *measurement) withRelay(ctx context.Context) (result Result, err error) {
	before, err := m.count(ctx)
	if err != nil {
		return result, err
	}

	p, trace, err := m.start()
	if err != nil {
		return result, err
	}
	defer p.Kill()

	ctx, cancel := context.WithCancel(ctx)
	defer cancel()

	var watching errgroup.Group
	consuming, stopConsumer := context.WithCancel(ctx)
	watching.Go(func() error { defer trace.Close(); return readTrace(trace, m.journal) })
	watching.Go(func() error { return m.consume(consuming) })

	stop := func() error {
		stopConsumer()
		return errors.Join(p.Stop(syscall.SIGTERM, 20*time.Second), watching.Wait())
	}

	result, err = m.load(ctx, p)
	if serr := stop(); err == nil && serr != nil && p.Err() != nil {
		err = fmt.Errorf("the relay exited with %w:\n%s", p.Err(), m.log.String())
	}
	if err != nil {
		return result, err
	}

	wal := result.Cost.WAL
	result.Cost, err = m.costSince(ctx, before)
	result.Cost.WAL = wal
	result.fill(m.journal, result.from)
	return result, err
}

// start starts the relay and returns the read end of its trace pipe.
func (m *measurement) start() (*child.Process, *os.File, error) {
	read, write, err := os.Pipe()
	if err != nil {
		return nil, nil, err
	}
	defer write.Close() // the child has its own copy

	cmd := exec.Command(m.setup.o.Relay[0], m.setup.o.Relay[1:]...)
	cmd.ExtraFiles = []*os.File{write}
	cmd.Stdout, cmd.Stderr = nil, &m.log
	cmd.Env = append(append(slices.DeleteFunc(slices.Clone(m.setup.o.Environ), isOutboxSetting),
		"DATABASE_URL="+m.setup.o.Database, "DATABASE_URL_FILE=", "OUTBOX_TABLE="+m.table.String(),
		"REPLICATION_SLOT="+m.slot, "REPLICATION_PUBLICATION="+m.slot, "ROUTER_TOPIC="+m.topic,
		"RELAY_AFTER_PUBLISH=mark", "HTTP_ADDR=off", "LOG_LEVEL=warn", "LOG_FORMAT=text"), m.mode.env...)

	p, err := child.Start(cmd, nil, syscall.SIGKILL)
	if err != nil {
		read.Close()
		return nil, nil, fmt.Errorf("start the relay: %w", err)
	}

	return p, read, nil
}

// load runs the warm-up and then the measured load.
func (m *measurement) load(ctx context.Context, p *child.Process) (r Result, err error) {
	if err := m.warm(ctx, p); err != nil {
		return r, err
	}

	from, err := m.position(ctx)
	if err != nil {
		return r, err
	}

	cpu, _ := child.CPU(p.Pid()) // 0 if unavailable, which the report omits
	seen := m.journal.count()
	began := time.Now()
	ticks := child.MachineTicks()
	r.from = began

	written := make(chan error, 1)
	var writing sync.WaitGroup
	defer writing.Wait()

	load, cancelLoad := context.WithCancel(ctx)
	defer cancelLoad()

	writing.Go(func() { written <- m.write(load, began, m.setup.o.For) })
	ticker := time.NewTicker(time.Second)
	defer ticker.Stop()

	for waiting := true; waiting; {
		select {
		case err := <-written:
			if err != nil {
				return r, err
			}
			waiting = false
		case <-p.Done():
			return r, fmt.Errorf("the relay exited: %v\n%s", p.Err(), m.log.String())
		case <-ticker.C:
			m.setup.o.Line.Set(fmt.Sprintf("  %s: %d events in %d of %d s, %d in flight", m.mode.Name, m.journal.count()-seen,
				int(time.Since(began).Seconds()), int(m.setup.o.For.Seconds()), m.journal.waiting()), false)
		}
	}

	r.Busy = child.MachineTicks().BusySince(ticks)
	r.Written = float64(m.journal.count()-seen) / time.Since(began).Seconds()
	if err := m.awaitConsumed(ctx, p); err != nil {
		return r, err
	}

	took := time.Since(began)
	after, _ := child.CPU(p.Pid())
	r.Mode = m.mode.Name
	r.What = m.mode.what
	r.Events = m.journal.count() - seen
	r.Rate = float64(r.Events) / took.Seconds()
	r.CPU = float64((after - cpu).Microseconds()) / float64(max(1, r.Events))
	r.Peak, _ = child.Peak(p.Pid())

	to, err := m.position(ctx)
	r.Cost.WAL = float64(to-from) / float64(max(1, r.Events))
	return r, err
}

// warm writes unmeasured events and waits for them, so that all connections are established.
func (m *measurement) warm(ctx context.Context, p *child.Process) error {
	ctx, cancel := context.WithTimeout(ctx, readyLimit)
	defer cancel()

	conn, err := postgres.ConnectURL(ctx, m.setup.o.Database)
	if err != nil {
		return fmt.Errorf("connect a writer: %w", err)
	}
	defer conn.Close(context.WithoutCancel(ctx))

	if m.mode.slot {
		if err := m.awaitSlot(ctx, p); err != nil {
			return err // rows written before the slot exists would not be streamed
		}
	}

	for end := time.Now().Add(warmUp); time.Now().Before(end); {
		if err := m.commit(ctx, conn, 0); err != nil {
			return err
		}
		if err := timing.Sleep(ctx, 20*time.Millisecond); err != nil {
			return err
		}
	}

	return m.awaitConsumed(ctx, p)
}

// awaitSlot waits until the relay's slot has a start position. The slot is also active while it is being
// created, and pg_stat_replication shows a walsender's state only to pg_read_all_stats.
func (m *measurement) awaitSlot(ctx context.Context, p *child.Process) error {
	for {
		var active bool
		if err := m.setup.conn.QueryRow(ctx, `SELECT EXISTS (SELECT FROM pg_replication_slots
			WHERE slot_name = $1 AND active AND confirmed_flush_lsn IS NOT NULL)`, m.slot).Scan(&active); err != nil {
			return fmt.Errorf("query the slot: %w", err)
		}
		if active {
			return nil
		}

		select {
		case <-p.Done():
			return fmt.Errorf("the relay exited: %v\n%s", p.Err(), m.log.String())
		case <-ctx.Done():
			return fmt.Errorf("the relay did not start streaming: %w\n%s", ctx.Err(), m.log.String())
		case <-time.After(20 * time.Millisecond):
		}
	}
}

// awaitConsumed waits until every event is consumed.
func (m *measurement) awaitConsumed(ctx context.Context, p *child.Process) error {
	limit := time.After(lateLimit)
	for m.journal.waiting() > 0 {
		select {
		case <-m.journal.drained:
		case <-p.Done():
			return fmt.Errorf("the relay exited: %v\n%s", p.Err(), m.log.String())
		case <-ctx.Done():
			return ctx.Err()
		case <-limit:
			return fmt.Errorf("%d events have not arrived within %v:\n%s", m.journal.waiting(), lateLimit, m.log.String())
		}
	}
	return nil
}
