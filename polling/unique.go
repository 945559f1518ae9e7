package polling

import (
	"cmp"
	"context"

	"github.com/jackc/pgerrcode"
	"github.com/jackc/pgx/v5"

	"walrelay/checkpoint"
	"walrelay/delivery/batch"
	"walrelay/postgres"
	"walrelay/postgres/settle"
	"walrelay/postgres/table"
)

// uniqueGuard halts the relay at pending rows that have the same keys, in a table that does not prevent that. It checks a batch
// before it is published. A row that commits after that check fails the statement that would settle it unpublished.
type uniqueGuard struct {
	*settle.Settler
	outbox *table.Outbox
	conn   *pgx.Conn
	info   table.Info
}

// newSettler returns the settler of outbox rows, and the check that must precede each batch, or nil.
func (s *Source) newSettler(conn *pgx.Conn, info table.Info) (batch.Settler, func(context.Context, *batch.Batch) error) {
	target := s.outbox.SettleTarget(info)
	target.RequireUnique = !info.HasUniqueKeys()
	settler := settle.NewSettler(conn, target, s.deps.DeadLetters.Buffer)
	if !target.RequireUnique {
		return settler, nil
	}

	g := uniqueGuard{settler, s.outbox, conn, info}
	return g, g.check
}

func (g uniqueGuard) check(ctx context.Context, b *batch.Batch) error {
	return g.outbox.CheckRowsUnique(ctx, g.conn, g.info, b.PeekRows(checkpoint.RowOf))
}

func (g uniqueGuard) Settle(ctx context.Context, rows []checkpoint.Pending, outcomes []settle.Outcome) ([]settle.Outcome, error) {
	outcomes, err := g.Settler.Settle(ctx, rows, outcomes)
	if postgres.HasCode(err, pgerrcode.CardinalityViolation) {
		err = cmp.Or(g.outbox.CheckRowsUnique(ctx, g.conn, g.info, rows), err)
	}
	return outcomes, err
}
