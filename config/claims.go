package config

import (
	"fmt"
	"maps"
	"strings"

	"walrelay/outbox"
	"walrelay/postgres/slot"
	"walrelay/relay"
)

// Claims records which pipeline uses each table and slot. Two pipelines on one table would compete
// for its advisory lock, and each event would be routed by whichever held it.
type Claims map[claim]string

type claim struct{ server, database, object, variable string }

// Remove releases the claims of p.
func (c Claims) Remove(p Pipeline) {
	maps.DeleteFunc(c, func(_ claim, name string) bool { return name == p.Name })
}

// Add claims the table and the slot of p, or reports the other pipeline that has claimed either.
func (c Claims) Add(p Pipeline, server, database string) error {
	table, err := outbox.ParseTable(p.Config.Outbox.Table)
	if err != nil {
		return err
	}

	wanted := []claim{{server, database, fmt.Sprintf("table %s of database %q", table, database), "OUTBOX_TABLE"}}
	// With the default slot and publication names, the relay derives a distinct slot for each
	// table, so there is no conflict. If only the slot name is the default, it is distinct per
	// database.
	switch r := p.Config.Replication; {
	case p.Config.Relay.Mode == relay.Polling:
	case r.Slot != slot.DefaultName:
		wanted = append(wanted, claim{server, "", "slot " + r.Slot, "REPLICATION_SLOT"})
	case r.Publication != slot.DefaultName:
		wanted = append(wanted, claim{server, database, "slot " + r.Slot, "REPLICATION_SLOT"})
	}

	if prefix := p.Config.Replication.MessagePrefix; prefix != "" {
		wanted = append(wanted, claim{server, database, "the message prefix " + prefix, "REPLICATION_MESSAGE_PREFIX"})
	}

	for _, w := range wanted {
		if other := c[w]; other != "" && other != p.Name {
			configured, _, _ := strings.Cut(p.Name, "/") // a discovered table has no variables of its own
			return fmt.Errorf("RELAY_PIPELINES: %s and %s both use %s: change %s%s or %[4]sDATABASE_URL", other, p.Name, w.object, Prefix(configured), w.variable)
		}
	}

	for _, w := range wanted {
		c[w] = p.Name
	}

	return nil
}
