package doctor

import (
	"testing"

	"walrelay/postgres/slot"
)

func TestOnlyAnAbandonedCopyOfTheSlotIsReported(t *testing.T) {
	lagging := slot.Slot{LagBytes: 1 << 30}
	for name, c := range map[string]struct {
		copy     slotCopy
		reported bool
	}{
		"failover slot of a former primary":  {slotCopy{settings: slot.Settings{Failover: true}}, true},
		"ordinary slot of a former primary":  {slotCopy{Slot: lagging}, true},
		"synchronized by PostgreSQL":         {slotCopy{Slot: lagging, settings: slot.Settings{Failover: true, Synced: true}}, false},
		"advanced by Patroni":                {slotCopy{Slot: slot.Slot{LagBytes: 20 << 20}}, false},
		"Patroni's copy of a lagging stream": {slotCopy{Slot: lagging, primaryLag: 1 << 30}, false},
	} {
		c.copy.Name = "walrelay"
		if got := c.copy.harm("walrelay", 10<<30); (got != "") != c.reported {
			t.Errorf("%s: got %q", name, got)
		}
	}
}

func TestSlotWithTheFormerNameIsReported(t *testing.T) {
	former := slot.Slot{Name: "walrelay_db5"}
	for name, c := range map[string]struct {
		copy     slotCopy
		reported bool
	}{
		"without any lag":            {slotCopy{Slot: former}, true},
		"the primary has it too":     {slotCopy{Slot: former, onPrimary: true}, false},
		"synchronized by PostgreSQL": {slotCopy{Slot: former, settings: slot.Settings{Synced: true}}, false},
		"of another outbox":          {slotCopy{Slot: slot.Slot{Name: "walrelay_events", LagBytes: 1 << 30}}, false},
	} {
		if got := c.copy.harm("walrelay", 0); (got != "") != c.reported {
			t.Errorf("%s: got %q", name, got)
		}
	}
}
