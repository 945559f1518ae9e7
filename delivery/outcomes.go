package delivery

import (
	"fmt"
	"log/slog"
	"strings"

	"walrelay/checkpoint"
	"walrelay/internal/logonce"
	"walrelay/postgres/settle"
)

// Outcomes interprets what a Settler has found, and reports the unusual rows across sessions.
type Outcomes struct {
	Locks LockWatch

	deadLetters *DeadLetters
	removed     *Counter
	log         *slog.Logger
	logged      logonce.Messages
}

// Handle reports whether a row is settled; if not, the caller retries it. existed means that
// the row existed while this relay was the leader. If such a row is gone, the application deleted
// it, not another relay.
func (o *Outcomes) Handle(p checkpoint.Pending, outcome settle.Outcome, existed bool) (bool, error) {
	o.Locks.observe(p.Row, outcome)
	switch outcome {
	case settle.Locked, settle.Invisible:
		return false, nil
	case settle.RowGone:
		if p.XID != 0 {
			return false, o.deadLetters.rowGoneError(p.Row)
		}
		o.countRemoved(p.Row) // a polled row that is deleted counts as discarded
	case settle.Removed:
		if existed {
			o.countRemoved(p.Row)
		}
	}
	return true, nil
}

// countRemoved counts a row that the application has deleted.
func (o *Outcomes) countRemoved(row checkpoint.Row) {
	o.removed.Inc()
	o.WarnOfRemoved(row)
}

// WarnOfRemoved logs, once per process, that a pending row was deleted.
func (o *Outcomes) WarnOfRemoved(row checkpoint.Row) {
	if o.logged.First("removed") {
		o.log.Warn("the application removes rows itself, or an operator has deleted one: such rows are published from the WAL, but polling never sees "+
			"them and they cannot be recovered if the slot is lost. With RELAY_MODE=auto, the disk guard and the fallback to polling are off for "+
			"seven days after each deletion",
			"row", row.ID(), "event_id", row.Event())
	}
}

// WarnIfMatchedByID logs the rows that were settled on behalf of an earlier session, if their ids
// are reusable. PostgreSQL keeps no trace of setval or of a lost commit, so they may be new events.
func (o *Outcomes) WarnIfMatchedByID(reusableIDs bool, rows []checkpoint.Pending, outcomes []settle.Outcome) {
	if !reusableIDs {
		return
	}

	var ids []string
	for i, outcome := range outcomes {
		if outcome == settle.Touched {
			ids = append(ids, rows[i].Row.ID())
		}
	}

	if len(ids) > 0 {
		o.log.Warn("pending rows were marked or deleted because an earlier session published their ids: if the ids were reused since, events may be missing",
			"rows", len(ids), "row_ids", fmt.Sprintf("%.1000s", strings.Join(ids, ",")),
			"remedy", "ids can be reused after setval, inserts with explicit ids, a failover, a restore, or a crash of PostgreSQL with synchronous_commit=off: "+
				"if one of those has happened, insert these events again")
	}
}
