package replication

import (
	"context"
	"fmt"

	"github.com/jackc/pgx/v5"

	"walrelay/checkpoint"
	"walrelay/replication/slotlifecycle"
)

// wasSentElsewhere reports whether another publisher has marked the row while the first start waited. A poll would skip
// it too. A row that is gone is published, because the application may have deleted it.
func (s *session) wasSentElsewhere(r *streamedRow) (bool, error) {
	if !s.admission.SkipsMarked || s.live() || !r.id.IsComplete() || s.decoder.RelationID() != s.info.TableOID {
		return false, nil
	}
	if !s.info.HasUniqueKeys() { // the mark could be that of an older row with the same id
		return false, nil
	}

	marked, err := s.lookup.isMarked(r.id)
	if marked && !s.loggedMarked {
		s.loggedMarked = true
		s.log.Info("skipping the rows that another publisher has marked since the first start", "first_row", r.id.ID())
	}
	return marked, err
}

// isMarked reports whether the outbox has the row, and that is not pending.
func (l *lookup) isMarked(row checkpoint.Row) (bool, error) {
	key := slotlifecycle.AsPolled(row)
	if marked, cached := l.marked[key]; cached {
		return marked, nil
	}
	if present, err := l.InTable(row); !present { // it needs no query for each deleted row
		return false, err
	}

	if l.marked == nil || len(l.marked) > prefetchLimit {
		l.marked = make(map[checkpoint.Row]bool)
	}

	pending := l.info.Model.PendingSQL("o")
	err := l.Query(func(ctx context.Context, conn *pgx.Conn) error {
		if err := l.readNeighbours(ctx, conn, row, pending, func(r checkpoint.Row) { l.marked[r] = false }); err != nil {
			return err
		}
		return l.readNeighbours(ctx, conn, row, "("+pending+") IS NOT TRUE", func(r checkpoint.Row) { l.marked[r] = true })
	})
	if err != nil {
		return false, fmt.Errorf("look up the mark of row %s: %w", row.ID(), err)
	}
	return l.marked[key], nil
}
