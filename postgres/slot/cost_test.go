package slot

import (
	"strings"
	"testing"

	"walrelay/checkpoint"
	"walrelay/postgres/state"
	"walrelay/postgres/table"
)

func TestSkipCostFollowsTheSettings(t *testing.T) {
	for want, m := range map[string]Manager{
		"pending rows remain":         {Outbox: &table.Outbox{AfterPublish: checkpoint.Mark}},
		"the application has deleted": {Outbox: &table.Outbox{AfterPublish: checkpoint.Delete}, Shows: func() state.Shows { return state.ShowsSome }},
		"RELAY_AFTER_PUBLISH=keep":    {Outbox: &table.Outbox{AfterPublish: checkpoint.Keep}},
		"until a change from it":      {Outbox: &table.Outbox{AfterPublish: checkpoint.Mark}, Shows: func() state.Shows { return state.ShowsNothing }},
		"may lose":                    {Outbox: &table.Outbox{AfterPublish: checkpoint.Mark}, Shows: func() state.Shows { return state.ShowsUnknown }},
		"logical messages":            {Outbox: &table.Outbox{AfterPublish: checkpoint.Keep, MessagePrefix: "outbox"}},
	} {
		if got := m.SkipCost(); !strings.Contains(got, want) {
			t.Errorf("got %q, want %q", got, want)
		}
	}
}
