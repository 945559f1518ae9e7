package slotlifecycle

import (
	"context"
	"testing"
	"testing/synctest"
	"time"

	"github.com/jackc/pgx/v5"

	"walrelay/checkpoint"
	"walrelay/decoder"
	"walrelay/outbox"
)

// emptyTable is the Lookup of an outbox without rows.
type emptyTable struct{ sql *pgx.Conn }

func (emptyTable) InTable(checkpoint.Row) (bool, error) { return false, nil }

func (e emptyTable) Query(f func(context.Context, *pgx.Conn) error) error {
	return f(context.Background(), e.sql)
}

// Another process has polled, and the row is so old that retention may have deleted it. Nothing shows whether a poll saw it.
func TestAbsentRowIsPublishedIfRowsAreDeleted(t *testing.T) {
	for _, deletes := range []bool{false, true} {
		synctest.Test(t, func(t *testing.T) {
			r := newRig(t, "")
			r.Deletes.Observe(deletes)
			o := &Overlap{deps: r.deps, clock: r.Clock(), polled: r.polled, deletes: r.Deletes, gaps: r.Gaps, info: r.info, lookup: emptyTable{r.sql}}
			txn := &decoder.Begin{FinalLSN: 100, CommitTime: time.Now().Add(-2 * cleanupAge)}
			skipped, err := o.check([]byte("key"), checkpoint.Row{RowID: 1, EventID: outbox.EventID{1}}, outbox.Position{LSN: 100}, txn)
			must(t, err)
			if reported := r.Gaps.Last() != nil; skipped == deletes || reported != skipped {
				t.Errorf("with deletes=%v: skipped=%v, and a gap is reported: %v", deletes, skipped, reported)
			}
		})
	}
}
