package slot

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"time"

	"github.com/jackc/pgerrcode"
	"github.com/jackc/pglogrepl"
	"github.com/jackc/pgx/v5"

	"walrelay/internal/timing"
	"walrelay/outbox"
	"walrelay/postgres"
	"walrelay/postgres/leader"
	"walrelay/postgres/state"
	"walrelay/postgres/table"
)

// Owner identifies the outbox that a slot serves, in the database of the connection.
type Owner struct {
	Table       outbox.Table
	Publication string
}

// ForeignError reports that a slot does not belong to the outbox.
type ForeignError struct {
	slot  string
	owner string // describes the actual owner
}

func (e *ForeignError) Error() string {
	return fmt.Sprintf("slot %q belongs to %s", e.slot, e.owner)
}

// Change drops or advances a slot. Both discard WAL irreversibly.
type Change struct {
	Slot      string
	Owner     Owner
	AdvanceTo pglogrepl.LSN // 0 drops the slot
	Reason    string        // for the log

	// Grace is how long the slot's walsender may take to exit before it is terminated.
	Grace time.Duration

	// IfLost drops the slot only while it is invalidated. Another program can replace it while Apply waits.
	IfLost bool

	// Force skips the ownership check. It is for an operator who has named the slot and confirmed.
	Force bool
}

// ErrReplaced is the result of a Change with IfLost if the slot is intact.
var ErrReplaced = errors.New("another program has replaced the invalidated slot")

const (
	releaseTimeout = 10 * time.Second      // how long Apply waits for a slot to become inactive
	releasePoll    = 20 * time.Millisecond // short, so that Apply retries before a relay reconnects
)

// Apply is the only function that drops or advances a slot that may have been read, or terminates a walsender.
// It verifies the owner before every attempt and returns a *ForeignError if the slot has another one.
// Dropping a slot that does not exist succeeds.
func Apply(ctx context.Context, conn *pgx.Conn, log *slog.Logger, c Change) error {
	ctx, done := postgres.WithTimeout(ctx)
	defer done()

	verb := "drop"
	message := "slot dropped"
	sql := "/* walrelay:drop */ SELECT pg_drop_replication_slot(slot_name) FROM pg_replication_slots s WHERE slot_name = $1"
	args := []any{c.Slot}

	if c.IfLost { // in case it is replaced right after usage
		sql += " AND " + lostSQL
	}

	if c.AdvanceTo != 0 {
		verb = "advance"
		message = "slot advanced"
		sql = "/* walrelay:advance */ SELECT pg_replication_slot_advance($1, $2)"
		args = append(args, c.AdvanceTo)
		log = log.With("lsn", c.AdvanceTo.String())
	}

	for start := time.Now(); ; {
		u, err := c.Owner.usage(ctx, conn, c.Slot)
		switch {
		case err != nil:
			return err
		case !u.exists && c.AdvanceTo == 0:
			return nil
		case c.Force:
		case u.foreign != "":
			return &ForeignError{c.Slot, u.foreign}
		case u.client != postgres.ApplicationName:
			return &ForeignError{c.Slot, fmt.Sprintf("application %q (pid %d), which is reading it", u.client, u.pid)}
		case c.IfLost && !u.lost:
			return ErrReplaced
		}

		err = exec(ctx, conn, sql, args...)
		switch {
		case err == nil:
			log.Info(message, "slot", c.Slot, "database", u.database, "confirmed_lsn", u.confirmed.String(), "reason", c.Reason)
			return nil
		case postgres.HasCode(err, pgerrcode.UndefinedObject) && c.AdvanceTo == 0: // dropped concurrently
			return nil
		case !postgres.HasCode(err, pgerrcode.ObjectInUse) || time.Since(start) > releaseTimeout: // ObjectInUse: the slot is active
			return fmt.Errorf("%s slot %q: %w", verb, c.Slot, err)
		}

		if u.pid != 0 && time.Since(start) >= c.Grace {
			if err := checkTerminate(ctx, conn, c.Slot, u.pid); err != nil {
				return err
			}

			const terminate = "/* walrelay:end */ SELECT pg_terminate_backend(active_pid) FROM pg_replication_slots WHERE slot_name = $1 AND active_pid = %d"
			err := exec(ctx, conn, fmt.Sprintf(terminate, u.pid), c.Slot)
			if postgres.IsPermissionDenied(err) {
				return fmt.Errorf("slot %q is in use, and this role may not terminate its walsender (pid %d): stop the reader first", c.Slot, u.pid)
			}
			if err != nil {
				return fmt.Errorf("terminate the walsender of slot %q: %w", c.Slot, err)
			}
			log.Info("walsender terminated", "slot", c.Slot, "pid", u.pid, "reason", c.Reason)
		}

		if err := timing.Sleep(ctx, releasePoll); err != nil {
			return err
		}
	}
}

// Verify returns a *ForeignError if the slot exists and belongs to another database, output plugin
// or outbox.
func (o Owner) Verify(ctx context.Context, conn *pgx.Conn, name string) error {
	ctx, done := postgres.WithTimeout(ctx)
	defer done()

	u, err := o.usage(ctx, conn, name)
	if err == nil && u.foreign != "" {
		return &ForeignError{name, u.foreign}
	}
	return err
}

// lostSQL is Status.Lost for the row s of pg_replication_slots.
const lostSQL = "(s.wal_status IS NOT DISTINCT FROM 'lost' OR to_jsonb(s)->>'invalidation_reason' IS NOT NULL)"

// usage describes who owns and who reads a slot.
type usage struct {
	exists    bool
	lost      bool
	database  string
	confirmed pglogrepl.LSN
	pid       int32  // of the walsender; 0 if the slot is inactive
	client    string // the walsender's application_name; ours if the slot is inactive
	foreign   string // the actual owner; empty if the slot is ours
}

func (o Owner) usage(ctx context.Context, conn *pgx.Conn, name string) (u usage, err error) {
	var (
		plugin                     string
		local, published, hasState bool
		tableOID                   uint32
	)

	u.client = postgres.ApplicationName
	err = postgres.Query(ctx, conn, `/* walrelay:slot-owner */
WITH tables AS (SELECT c.oid, c.relname, c.relnamespace FROM pg_class c JOIN pg_namespace n ON n.oid = c.relnamespace
                WHERE n.nspname = $2 AND c.relname IN ($3, '`+table.StateTableName+`'))
SELECT coalesce(s.plugin::text, ''), coalesce(s.database::text, ''), coalesce(s.database = current_database(), false),
       coalesce(s.confirmed_flush_lsn, '0/0'), coalesce(s.active_pid, 0), coalesce(a.application_name, $5), coalesce(t.oid, 0),
       EXISTS (SELECT FROM pg_publication p JOIN pg_publication_rel r ON r.prpubid = p.oid AND NOT p.puballtables
               WHERE p.pubname = $4 AND r.prrelid = t.oid),
       EXISTS (SELECT FROM tables WHERE relname = '`+table.StateTableName+`'
               AND has_table_privilege(oid, 'SELECT') AND has_schema_privilege(relnamespace, 'USAGE')), `+lostSQL+`
FROM pg_replication_slots s LEFT JOIN pg_stat_activity a ON a.pid = s.active_pid LEFT JOIN tables t ON t.relname = $3
WHERE s.slot_name = $1`, name, o.Table.Schema, o.Table.Name, o.Publication, postgres.ApplicationName).
		Scan(&plugin, &u.database, &local, &u.confirmed, &u.pid, &u.client, &tableOID, &published, &hasState, &u.lost)
	if errors.Is(err, pgx.ErrNoRows) {
		return u, nil
	}
	if err != nil {
		return u, fmt.Errorf("look up the owner of slot %q: %w", name, err)
	}

	u.exists = true
	switch {
	case plugin == "":
		u.foreign = "a standby or a backup (it is a physical slot)"
	case !local:
		u.foreign = fmt.Sprintf("database %q", u.database)
	case plugin != "pgoutput":
		u.foreign = fmt.Sprintf("a client of plugin %q", plugin)
	}

	if u.foreign != "" {
		return u, nil
	}

	other := ""
	if u.pid != 0 {
		other, err = leader.LockedTable(ctx, conn, u.pid, tableOID)
	}
	if other == "" && err == nil && !published {
		var tables []outbox.Table
		tables, err = OtherOutboxes(ctx, conn, o.Publication, o.Table)
		other = table.FormatNames(tables)
	}

	if other == "" && err == nil && hasState {
		other, err = state.SlotOf(&table.Outbox{Table: o.Table}).OtherUser(ctx, conn, name, tableOID)
	}
	if other != "" {
		u.foreign = "the relay of " + other
	}

	return u, err
}
