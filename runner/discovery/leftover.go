package discovery

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"slices"
	"strings"
	"time"

	"github.com/jackc/pgx/v5"

	"walrelay/postgres"
	"walrelay/postgres/searchpath"
	"walrelay/postgres/slot"
)

// peekGrace lets another replica finish slot.IsDrained before the slot is dropped.
const peekGrace = 5 * time.Second

// decision is what is known about the owner of a leftover.
type decision int

const (
	unknown   decision = iota // it may belong to another relay, which is stopped
	orphaned                  // it is named after a publication that is missing or empty
	unmatched                 // its table was renamed and no longer matches
	dropped                   // its recorded table matched and no longer exists
)

// leftover is an inactive slot of this database that no matching table uses.
type leftover struct {
	slot     slot.Slot
	owner    slot.Owner
	decision decision
}

// findLeftovers must run while c.tables still includes the tables with a pipeline of their own.
func (c *Catalog) findLeftovers() (found []leftover) {
	publications := map[string]string{} // by slot
	add := func(name string) {
		if s, exists := c.slotOf(name); exists {
			publications[s.Name] = name
		}
	}
	for _, p := range c.publications {
		add(p.Name)
	}

	for name := range c.owners {
		add(name)
	}

	for _, s := range c.slots {
		if s.Database != c.database || s.PID != 0 || !strings.HasPrefix(s.Name, slot.DefaultName) {
			continue
		}

		l := leftover{slot: s, owner: slot.Owner{Publication: publications[s.Name]}}
		p := c.byName[l.owner.Publication]
		o := c.owners[l.owner.Publication]
		user := slices.IndexFunc(c.tables, func(t Table) bool { return t.Slot == s.Name || p.lists(t) && !c.matches(t.Name) })
		empty := p.Name == "" || p.Empty
		ours := o.oid != 0 && c.matches(o.name)

		// A relay with the default slot name may use any publication.
		derived := strings.HasPrefix(s.Name, slot.DefaultName+"_") && strings.HasSuffix(s.Name, fmt.Sprint("_db", c.location.database)) &&
			s.Name != fmt.Sprint(slot.DatabasePrefix(slot.DefaultName), c.location.database)
		switch {
		case user >= 0 && c.tables[user].replacesDropped() && c.matches(c.tables[user].Name):
			l.decision = dropped
			l.owner.Table = c.tables[user].Name
		case user >= 0:
			continue
		case ours && empty && !c.exists[o.oid]:
			l.decision = dropped
		case ours && slices.Contains(p.Tables, o.oid) && !slices.ContainsFunc(c.tables, p.lists):
			l.decision = unmatched
		case empty && derived && !c.exists[o.oid]:
			l.decision = orphaned
		}

		found = append(found, l)
	}

	return found
}

// report adds the slot to the plan's findings, unless CleanUp drops it.
func (l leftover) report(p *Plan) {
	const problem = "slot %q retains WAL, but %s: if it is no longer needed, drop it, which discards any events that it holds:%s"
	drop := postgres.ShowSQL("%s", slot.DropSQL(l.slot.Name))
	switch name := l.slot.Name; l.decision {
	case unknown:
		p.Warnings = append(p.Warnings, fmt.Sprintf("slot %q is inactive and retains WAL: it serves no table of OUTBOX_TABLES, so check that its relay runs", name))
	case orphaned:
		p.Problems = append(p.Problems, fmt.Errorf(problem, name, "its publication is missing or has no table", drop))
	case unmatched:
		p.Problems = append(p.Problems, fmt.Errorf(problem, name, "no table of its publication matches OUTBOX_TABLES since a rename", drop))
	case dropped:
	}
}

// CleanUp drops the slots of dropped tables and, in a later scan, the publications that the role owns.
func (c *Catalog) CleanUp(ctx context.Context, conn *pgx.Conn, log *slog.Logger) error {
	ctx, done := postgres.WithTimeout(ctx)
	defer done()

	var errs []error
	for _, l := range c.leftovers {
		if l.decision == dropped {
			errs = append(errs, l.drop(ctx, conn, log))
		}
	}

	for _, p := range c.publications {
		o := c.owners[p.Name]
		reuses := func(t Table) bool { return t.Publication == p.Name }
		if !p.Owned || o.oid == 0 || c.exists[o.oid] || !c.matches(o.name) || !c.isFree(p.Name) || slices.ContainsFunc(c.tables, reuses) {
			continue
		}

		drop := "/* walrelay:drop-publication */ DROP PUBLICATION IF EXISTS " + postgres.Ident(p.Name)
		if _, err := conn.Exec(ctx, searchpath.ForEventTriggers(drop)); err != nil {
			log.Debug("cannot drop an empty publication", "publication", p.Name, "error", err) // another replica may be faster
		}
	}

	return errors.Join(errs...)
}

func (l leftover) drop(ctx context.Context, conn *pgx.Conn, log *slog.Logger) error {
	drained, contended := slot.IsDrained(ctx, conn, l.slot.Name, l.owner.Publication)
	if contended {
		return nil // another replica is cleaning up; the next scan checks again
	}

	err := slot.Apply(ctx, conn, log, slot.Change{Slot: l.slot.Name, Owner: l.owner, Reason: "its table was dropped", Grace: peekGrace})
	if _, foreign := errors.AsType[*slot.ForeignError](err); foreign {
		return fmt.Errorf("the slot of a dropped table is kept: %w", err)
	}
	if err != nil {
		return fmt.Errorf("the slot of a dropped table retains WAL: %w: run%s", err, postgres.ShowSQL("%s", slot.DropSQL(l.slot.Name)))
	}
	if !drained {
		log.Warn("a table was dropped: any events that were still in its slot are discarded", "slot", l.slot.Name, "confirmed_lsn", l.slot.Confirmed.String())
	}

	return nil
}
