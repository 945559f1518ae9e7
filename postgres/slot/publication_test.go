package slot

import (
	"errors"
	"testing"

	"walrelay/checkpoint"
	"walrelay/postgres"
	"walrelay/postgres/state"
	"walrelay/postgres/table"
)

func TestAllTablesIsRefusedIfOnlyTheWALHasEvents(t *testing.T) {
	for name, c := range map[string]struct {
		after            checkpoint.AfterPublish
		deletes, refused bool
	}{
		"mark":    {after: checkpoint.Mark},
		"keep":    {after: checkpoint.Keep, refused: true},
		"deletes": {after: checkpoint.Mark, deletes: true, refused: true},
	} {
		m := Manager{Outbox: &table.Outbox{AfterPublish: c.after}, Names: NewNames("walrelay", "walrelay")}
		m.Shows = func() state.Shows { return state.TableShows(c.after, false, c.deletes) }
		err := m.checkAllTables(Status{allTables: true}, table.Info{Version: 190000})
		if errors.As(err, new(*postgres.ModeError)) != c.refused {
			t.Errorf("%s: %v; want a refusal: %v", name, err, c.refused)
		}
	}
}
