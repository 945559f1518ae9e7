package delivery

import (
	"fmt"
	"strings"

	"walrelay/checkpoint"
	"walrelay/postgres/settle"
)

// WarnIfMatchedByID logs the rows that were settled on behalf of an earlier session, if their ids
// are reusable. PostgreSQL keeps no trace of setval or of a lost commit, so they may be new events.
func (s *Shared) WarnIfMatchedByID(reusableIDs bool, rows []checkpoint.Pending, outcomes []settle.Outcome) {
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
		s.Log.Warn("pending rows were marked or deleted because an earlier session published their ids: if the ids were reused since, events may be missing",
			"rows", len(ids), "row_ids", fmt.Sprintf("%.1000s", strings.Join(ids, ",")),
			"remedy", "ids can be reused after setval, inserts with explicit ids, a failover, a restore, or a crash of PostgreSQL with synchronous_commit=off: "+
				"if one of those has happened, insert these events again")
	}
}
