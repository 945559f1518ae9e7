package discovery

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"slices"
	"time"

	"github.com/jackc/pgx/v5"

	"walrelay/internal/conn/postgres"
	"walrelay/internal/store/slot"
)

// peekGrace lets another replica finish slot.IsDrained before the slot is dropped.
const peekGrace = 5 * time.Second

// leftover is a publication, and possibly its inactive slot, that no matching table uses.
type leftover struct {
	publication publication
	slot        *slot.Slot
	dropped     bool // its table matched OUTBOX_TABLES and no longer exists
}

// findLeftovers relies on the publication outliving its table, so it also finds the slots of
// tables that were dropped while no relay was running.
func (s *Scanner) findLeftovers(c *Catalog, all []publication) {
	for _, p := range all {
		if slices.ContainsFunc(c.tables, func(t Table) bool { return t.OID != 0 && (t.Publication == p.Name || slices.Contains(p.Tables, t.OID)) }) {
			continue
		}
		l := leftover{publication: p, dropped: p.Empty && s.owns(p.Name)}
		switch found, exists := c.slotOf(p.Name); {
		case exists && found.PID == 0 && (p.Empty || s.owns(p.Name)):
			l.slot = &found
			c.leftovers = append(c.leftovers, l)
		case !exists && l.dropped && s.publications[p.Name] != 0:
			c.leftovers = append(c.leftovers, l)
		}
	}
}

// CleanUp drops the slots of dropped tables and, if the role owns them, their publications.
func (c *Catalog) CleanUp(ctx context.Context, conn *pgx.Conn, log *slog.Logger) error {
	ctx, done := postgres.WithTimeout(ctx)
	defer done()
	for _, l := range c.leftovers {
		if l.dropped && l.slot != nil {
			drained, contended := slot.IsDrained(ctx, conn, l.slot.Name, l.publication.Name)
			if contended {
				continue // another replica is cleaning up; the next scan checks again
			}
			change := slot.Change{Slot: l.slot.Name, Owner: slot.Owner{Publication: l.publication.Name}, Reason: "its table was dropped", Grace: peekGrace}
			err := slot.Apply(ctx, conn, log, change)
			if _, foreign := errors.AsType[*slot.ForeignError](err); foreign {
				return fmt.Errorf("the slot of a dropped table is kept: %w", err)
			}
			if err != nil {
				return fmt.Errorf("the slot of a dropped table retains WAL: %w: run %s", err, slot.DropSQL(l.slot.Name))
			}
			if !drained {
				log.Warn("a table was dropped: any events that were still in its slot are discarded", "slot", l.slot.Name, "confirmed_lsn", l.slot.Confirmed.String())
			}
		}
		if l.dropped && l.publication.Droppable {
			if _, err := conn.Exec(ctx, "/* walrelay:drop-publication */ DROP PUBLICATION IF EXISTS "+pgx.Identifier{l.publication.Name}.Sanitize()); err != nil {
				log.Debug("cannot drop an empty publication", "publication", l.publication.Name, "error", err) // another replica may be faster
			}
		}
	}
	return nil
}
