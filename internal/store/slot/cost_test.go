package slot

import (
	"strings"
	"testing"

	"walrelay/checkpoint"
	"walrelay/internal/store/table"
)

func TestSkipCostFollowsTheSettings(t *testing.T) {
	for want, m := range map[string]Manager{
		"pending rows remain":         {Outbox: &table.Outbox{AfterPublish: checkpoint.Mark}},
		"the application has deleted": {Outbox: &table.Outbox{AfterPublish: checkpoint.Delete}, DeletesRows: func() bool { return true }},
		"RELAY_AFTER_PUBLISH=keep":    {Outbox: &table.Outbox{AfterPublish: checkpoint.Keep}},
		"logical messages":            {Outbox: &table.Outbox{AfterPublish: checkpoint.Keep, MessagePrefix: "outbox"}},
	} {
		if got := m.SkipCost(); !strings.Contains(got, want) {
			t.Errorf("got %q, want %q", got, want)
		}
	}
}
