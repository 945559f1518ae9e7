package pool

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
	"strings"
	"time"

	"github.com/jackc/pglogrepl"
	"github.com/jackc/pgx/v5"
	"golang.org/x/sync/errgroup"

	"walrelay/internal/panics"
	"walrelay/internal/size"
	"walrelay/internal/timing"
	"walrelay/postgres"
	"walrelay/postgres/slot"
	"walrelay/postgres/table"
	"walrelay/postgres/walsender"
)

const (
	// quietTime lets a scan add all its tables before a slot is created for them.
	quietTime = 300 * time.Millisecond

	minSlotDelay      = time.Second
	slotCheckInterval = 5 * time.Second

	// replaceInterval is the minimum age of a slot that is replaced because of new tables, and the
	// longest delay after a failure. Every table is polled once when a slot starts and when it ends.
	replaceInterval = 30 * time.Second

	// maxSlotLag is how long the slot may take to pass an LSN. If it takes longer, the tables poll as without it.
	maxSlotLag = time.Second

	senderTimeout = 30 * time.Second
)

// errOutdated ends a slot that lacks tables. A stream's publications are fixed, and PostgreSQL drops
// a temporary slot with its connection.
var errOutdated = errors.New("the tables have changed")

// woken reports whether the slot announces the table's inserts promptly.
func (t *Table) woken() bool {
	p := t.worker.pool
	return p.coverage()[t.oid] != "" && !p.late.Load()
}

func (p *Pool) coverage() map[uint32]string {
	if covered := p.covered.Load(); covered != nil {
		return *covered
	}
	return nil
}

// setCoverage wakes all tables: they may have missed inserts, and their interval has changed.
func (p *Pool) setCoverage(covered *map[uint32]string) {
	p.covered.Store(covered)
	p.late.Store(false)

	tables, _ := p.tables()
	for _, t := range tables {
		t.inserts.Forget()
		t.wake()
	}
}

// runSlot keeps a slot until ctx is cancelled, whenever the server allows one.
func (p *Pool) runSlot(ctx context.Context) error {
	lastError := ""
	for delay, wait := minSlotDelay, quietTime; timing.Sleep(ctx, wait) == nil; {
		wait = quietTime
		tables, added := p.tables()
		if len(tables) == 0 || time.Since(added) < quietTime {
			continue
		}

		began := time.Now()
		err := p.stream(ctx)

		if time.Since(began) >= replaceInterval {
			delay = minSlotDelay
			lastError = ""
		}
		if errors.Is(err, errOutdated) || ctx.Err() != nil {
			continue
		}
		if err.Error() != lastError {
			lastError = err.Error()
			p.options.Log.Warn("no slot wakes the pooled tables: new rows wait for NOTIFY or for the next poll", "error", err)
		}

		wait = delay
		delay = min(2*delay, replaceInterval)
	}
	return nil
}

// stream creates a slot and reads it. It always returns an error.
func (p *Pool) stream(ctx context.Context) error {
	name := fmt.Sprintf("%s%016x", slot.WakePrefix, rand.Uint64())
	covered, _, err := p.inspect(ctx, name)
	if err != nil {
		return err
	}
	if len(covered) == 0 {
		return errors.New("no table has a publication: run walrelay migrate up")
	}

	conn, err := postgres.ConnectReplication(ctx, p.options.Database, senderTimeout, p.options.Log)
	if err != nil {
		return err
	}
	defer postgres.Close(conn)

	if err := slot.CreateTemporary(ctx, conn, name, p.options.Log); err != nil {
		return postgres.ReplicationCommandError(p.options.Database, err)
	}

	var publications []string
	for _, publication := range slices.Sorted(maps.Values(covered)) {
		publications = append(publications, strings.ReplaceAll(postgres.Ident(publication), "'", "''"))
	}

	sql := fmt.Sprintf("START_REPLICATION SLOT %s LOGICAL 0/0 (proto_version '2', streaming 'on', publication_names '%s')",
		name, strings.Join(publications, ","))
	wire, err := walsender.Start(ctx, conn, sql, walsender.Options{Limit: messageLimit, Notice: ignoreNotice})
	if err != nil {
		return err
	}

	p.options.Log.Info("waking pooled tables from the WAL", "slot", name, "tables", len(covered))
	p.setCoverage(&covered)
	defer p.setCoverage(nil)

	group, ctx := errgroup.WithContext(ctx)
	r := &reader{pool: p, wire: wire}
	group.Go(func() error { return panics.Guard(ctx, r.run) })
	group.Go(func() error { return p.watch(ctx, name, r) })
	<-ctx.Done() // the group has its first error now, so the one that closing causes cannot replace it
	wire.Close()
	return group.Wait()
}

// watch keeps track of which tables the slot wakes in time. It returns why the slot must be dropped.
func (p *Pool) watch(ctx context.Context, name string, r *reader) error {
	outdated := false
	for began, wait := time.Now(), slotCheckInterval; timing.Sleep(ctx, wait) == nil; wait = slotCheckInterval - maxSlotLag {
		wanted, flushed, err := p.inspect(ctx, name)
		if errors.As(err, new(*postgres.ModeError)) {
			return err
		}
		if err == nil { // the reader notices a server that is unavailable
			outdated = p.restrictCoverage(wanted) || outdated
		}
		if outdated && time.Since(began) >= replaceInterval {
			return errOutdated
		}
		if timing.Sleep(ctx, maxSlotLag) == nil {
			p.setLate(err != nil || pglogrepl.LSN(r.received.Load()) < flushed)
		}
	}
	return ctx.Err()
}

// restrictCoverage stops relying on the slot for the tables whose publication has changed. It reports
// whether a new slot would cover other tables.
func (p *Pool) restrictCoverage(wanted map[uint32]string) (changed bool) {
	covered := maps.Clone(p.coverage())
	tables, _ := p.tables()
	var lost []*Table
	for _, t := range tables {
		if wanted[t.oid] == covered[t.oid] {
			continue
		}
		changed = true
		if covered[t.oid] != "" {
			delete(covered, t.oid)
			lost = append(lost, t)
		}
	}

	p.covered.Store(&covered)
	for _, t := range lost {
		t.wake()
	}

	return changed
}

// setLate wakes all tables when the slot begins to lag, because their interval has become shorter.
func (p *Pool) setLate(late bool) {
	wasLate := p.late.Swap(late)
	if late && !wasLate {
		tables, _ := p.tables()
		for _, t := range tables {
			t.wake()
		}
	}
}

// inspect returns the publications, by table, that can announce inserts, and the end of the flushed
// WAL. It returns a ModeError if the slot of this name must not exist.
func (p *Pool) inspect(ctx context.Context, name string) (map[uint32]string, pglogrepl.LSN, error) {
	tables, _ := p.tables()
	oids := make([]uint32, len(tables))
	names := make([]string, len(tables))
	for i, t := range tables {
		oids[i] = t.oid
		names[i] = t.publication
	}

	var (
		covered     = make(map[uint32]string)
		server      serverState
		oid         uint32
		publication string
	)

	err := p.options.Queries.With(ctx, func(conn *pgx.Conn) error {
		err := postgres.Prepared(ctx, conn, serverSQL, name).
			Scan(&server.logical, &server.standbys, &server.free, &server.exists, &server.retained, &server.flushed)
		if err != nil {
			return err
		}

		return postgres.Prepared(ctx, conn, publicationsSQL, oids, names).ForEach([]any{&oid, &publication}, func() error {
			covered[oid] = publication
			return nil
		})
	})
	if err != nil {
		return nil, 0, fmt.Errorf("inspect the slots and publications: %w", err)
	}

	return covered, server.flushed, server.check(p.options.MaxRetainedWAL)
}

// publicationsSQL omits a table if rows can reach it through a child whose inserts the slot does not
// attribute to it.
var publicationsSQL = `/* walrelay:wake-publications */
SELECT c.oid, p.pubname::text FROM unnest($1::oid[], $2::text[]) t (oid, publication)
JOIN pg_class c USING (oid) JOIN pg_publication_rel r ON r.prrelid = c.oid JOIN pg_publication p ON p.oid = r.prpubid AND p.pubname = t.publication
WHERE p.pubinsert AND NOT p.puballtables AND (c.relkind <> 'p' OR p.pubviaroot)
  AND CASE WHEN c.relhassubclass THEN ` + table.ChildSQL("c.oid") + ` = '' ELSE true END`

const serverSQL = `/* walrelay:wake-server */
SELECT ` + postgres.DecodesSQL + `, current_setting('synchronous_standby_names'),
       least(current_setting('max_replication_slots')::int - (SELECT count(*) FROM pg_replication_slots),
             current_setting('max_wal_senders')::int - (SELECT count(*) FROM pg_stat_replication)),
       count(*) > 0, coalesce(max(pg_wal_lsn_diff(pg_current_wal_lsn(), restart_lsn)), 0)::bigint, pg_current_wal_flush_lsn()
FROM pg_replication_slots WHERE slot_name = $1`

// serverState is the result of serverSQL.
type serverState struct {
	logical, exists bool
	standbys        string
	free            int   // slots and walsenders
	retained        int64 // bytes of WAL
	flushed         pglogrepl.LSN
}

func (s serverState) check(maxRetained size.Bytes) error {
	switch {
	case !s.logical:
		return &postgres.ModeError{Reason: "wal_level is not logical", Remedy: "set it, or use NOTIFY with RELAY_MODE=polling"}
	case !s.exists && s.free < 2:
		return &postgres.ModeError{Reason: "it would take the server's last slot or walsender",
			Remedy: "raise max_replication_slots and max_wal_senders, or lower REPLICATION_SLOT_BUDGET"}
	case maxRetained > 0 && s.retained > int64(maxRetained):
		return &postgres.ModeError{Reason: fmt.Sprintf("it was dropped because it retained more than REPLICATION_MAX_RETAINED_WAL=%v", maxRetained),
			Remedy: "end the oldest write transaction; see pg_stat_activity"}
	}
	return slot.CheckStandbys(slot.Status{Standbys: s.standbys})
}
