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
	"walrelay/relay"
)

// setup is the state shared by the measurements of a run.
type setup struct {
	o      Options
	conn   *pgx.Conn
	admin  *kadm.Client
	db     database
	suffix string // makes object names unique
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
	log      strings.Builder // the relay's standard error; read it only after the relay has exited
}

// isOutboxSetting reports whether a setting describes the user's outbox or its routing, and so must
// not apply to the temporary table.
func isOutboxSetting(setting string) bool {
	return strings.HasPrefix(setting, "OUTBOX_") || strings.HasPrefix(setting, "ROUTER_")
}

func (s setup) measure(ctx context.Context, mode *Mode) (result Result, err error) {
	name := "walrelay_compare_" + s.suffix
	m := &measurement{setup: s, mode: mode, table: outbox.Table{Schema: s.db.schema, Name: name}, slot: name, pad: padding(s.o.Payload), journal: newJournal()}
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
	files, err := migrations.All(migrations.Options{Table: m.table, Columns: relay.DefaultOptions().Outbox.Columns, Publication: m.slot})
	if err != nil {
		return err
	}

	wanted := map[string]bool{"0001_outbox": true, "0002_publication": m.mode != nil && m.mode.slot, "0003_notify": m.mode != nil && m.mode.notify}
	if wanted["0002_publication"] && m.setup.db.noWAL != "" {
		return &unavailableError{m.setup.db.noWAL}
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

	conn, err := postgres.ConnectURL(ctx, m.setup.o.Config.Database.URL) // cancellation may have closed m.conn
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
		if _, err := m.setup.admin.DeleteTopic(ctx, m.topic); err != nil && !errors.Is(err, kerr.UnknownTopicOrPartition) {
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

	running, stop := context.WithCancel(ctx)
	defer stop()

	var watching errgroup.Group
	watching.Go(func() error { defer trace.Close(); return readTrace(trace, m.journal) })
	watching.Go(func() error { return m.consume(running) })
	watching.Go(func() error { <-p.Done(); stop(); return nil })

	result, err = m.load(running, p.Pid())
	if err != nil && !p.Running() {
		err = fmt.Errorf("the relay exited: %v", p.Err())
	}

	stop()
	stopErr := errors.Join(p.Stop(syscall.SIGTERM, 20*time.Second), watching.Wait())
	if err == nil && stopErr != nil && p.Err() != nil {
		err = fmt.Errorf("the relay exited with %w", p.Err())
	}
	if err != nil {
		return result, fmt.Errorf("%w\n%s", err, m.log.String())
	}

	wal := result.Cost.WAL
	result.Cost, err = m.costSince(ctx, before)
	result.Cost.WAL = wal
	result.fill(m.journal, result.from)
	return result, err
}

// start starts the relay and returns the read end of its trace pipe.
func (m *measurement) start() (*child.Process, *os.File, error) {
	self, err := os.Executable()
	if err != nil {
		return nil, nil, fmt.Errorf("find this program: %w", err)
	}

	read, write, err := os.Pipe()
	if err != nil {
		return nil, nil, err
	}
	defer write.Close() // the child has its own copy

	cmd := exec.Command(self, tracedName)
	cmd.ExtraFiles = []*os.File{write}
	cmd.Stderr = &m.log
	cmd.Env = append(append(slices.DeleteFunc(slices.Clone(m.setup.o.Environ), isOutboxSetting),
		"DATABASE_URL="+m.setup.o.Config.Database.URL, "DATABASE_URL_FILE=", "OUTBOX_TABLE="+m.table.String(),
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
func (m *measurement) load(ctx context.Context, pid int) (r Result, err error) {
	if err := m.warm(ctx); err != nil {
		return r, err
	}

	from, err := m.position(ctx)
	if err != nil {
		return r, err
	}

	cpu, _ := child.CPU(pid) // 0 if unavailable, which the report omits
	seen := m.journal.count()
	began := time.Now()
	ticks := child.MachineTicks()
	r.from = began

	_, stopProgress := timing.Every(ctx, time.Second, func(context.Context) error {
		m.setup.o.Line.Set(fmt.Sprintf("  %s: %d events in %d of %d s, %d in flight", m.mode.Name, m.journal.count()-seen,
			int(time.Since(began).Seconds()), int(m.setup.o.For.Seconds()), m.journal.waiting()), false)
		return nil
	})
	if err := errors.Join(m.write(ctx, began, m.setup.o.For), stopProgress()); err != nil {
		return r, err
	}

	r.Busy = child.MachineTicks().BusySince(ticks)
	r.Written = float64(m.journal.count()-seen) / time.Since(began).Seconds()
	if err := m.awaitConsumed(ctx); err != nil {
		return r, err
	}

	took := time.Since(began)
	after, _ := child.CPU(pid)
	r.Mode = m.mode.Name
	r.What = m.mode.what
	r.Events = m.journal.count() - seen
	r.Rate = float64(r.Events) / took.Seconds()
	r.CPU = float64((after - cpu).Microseconds()) / float64(max(1, r.Events))
	r.Peak, _ = child.Peak(pid)

	to, err := m.position(ctx)
	r.Cost.WAL = float64(to-from) / float64(max(1, r.Events))
	return r, err
}

// warm writes unmeasured events and waits for them, so that all connections are established.
func (m *measurement) warm(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, readyLimit)
	defer cancel()

	conn, err := postgres.ConnectURL(ctx, m.setup.o.Config.Database.URL)
	if err != nil {
		return fmt.Errorf("connect a writer: %w", err)
	}
	defer conn.Close(context.WithoutCancel(ctx))

	if m.mode.slot {
		if err := m.awaitSlot(ctx); err != nil {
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

	return m.awaitConsumed(ctx)
}

// awaitSlot waits until the relay's slot has a start position. The slot is also active while it is being
// created, and pg_stat_replication shows a walsender's state only to pg_read_all_stats.
func (m *measurement) awaitSlot(ctx context.Context) error {
	for {
		var active bool
		if err := m.setup.conn.QueryRow(ctx, `SELECT EXISTS (SELECT FROM pg_replication_slots
			WHERE slot_name = $1 AND active AND confirmed_flush_lsn IS NOT NULL)`, m.slot).Scan(&active); err != nil {
			return fmt.Errorf("query the slot: %w", err)
		}
		if active {
			return nil
		}

		if err := timing.Sleep(ctx, 20*time.Millisecond); err != nil {
			return fmt.Errorf("the relay did not start streaming: %w", err)
		}
	}
}

// awaitConsumed waits until every event is consumed.
func (m *measurement) awaitConsumed(ctx context.Context) error {
	limit := time.After(lateLimit)
	for m.journal.waiting() > 0 {
		select {
		case <-m.journal.drained:
		case <-ctx.Done():
			return ctx.Err()
		case <-limit:
			return fmt.Errorf("%d events have not arrived within %v", m.journal.waiting(), lateLimit)
		}
	}
	return nil
}
