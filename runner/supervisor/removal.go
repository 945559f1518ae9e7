package supervisor

import (
	"context"
	"time"

	"github.com/jackc/pgx/v5"

	"walrelay/outbox"
)

const (
	removalCheckTimeout = 5 * time.Second

	// removalDelay keeps the relay of a removed table, with its last sample of the backlog, until the
	// watcher stops the pipeline. It restarts only if the table is back before the next scan.
	removalDelay = 2 * maxScanInterval
)

// tableRemoved reports whether a table of OUTBOX_TABLES is known to be dropped or renamed. Its relay
// often fails before the next scan notices that.
func (p *Pipeline) tableRemoved() (removed bool) {
	name, err := outbox.ParseTable(p.Settings.Config.Outbox.Table)
	if err != nil || p.Settings.TableOID == 0 || p.db.unavailable.Load() != nil {
		return false
	}

	ctx, done := context.WithTimeout(p.group.aborted, removalCheckTimeout)
	defer done()

	err = p.db.queries.With(ctx, func(conn *pgx.Conn) error {
		return conn.QueryRow(ctx, `/* walrelay:table-removed */
SELECT NOT EXISTS (SELECT FROM pg_class c JOIN pg_namespace n ON n.oid = c.relnamespace WHERE nspname = $1 AND relname = $2 AND c.oid = $3)`,
			name.Schema, name.Name, p.Settings.TableOID).Scan(&removed)
	})

	return err == nil && removed
}

// reportRemoval logs what a removed table held when it was last sampled. Catalog.CleanUp reports the
// events in its slot.
func (p *Pipeline) reportRemoval() {
	s := p.current.Load().relay.Status()
	var deadLetters int64
	for _, group := range s.DeadLetters {
		deadLetters += group.Rows
	}

	switch {
	case s.Pending == nil || s.Counted == nil:
		p.log.Warn("the table was removed while its backlog was unknown: events may be unpublished")
	case *s.Pending > 0 || deadLetters > 0 || s.InFlight > 0 || s.Paused != nil || p.failure.Load() != nil:
		p.log.Warn("the table was removed before it was known to be drained: events may be unpublished",
			"pending", *s.Pending, "dead_letters", deadLetters, "in_flight", s.InFlight, "counted_at", *s.Counted)
	default:
		p.log.Info("the table was removed; it had no backlog when last sampled", "counted_at", *s.Counted)
	}
}
