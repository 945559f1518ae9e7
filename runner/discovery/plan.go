package discovery

import (
	"fmt"
	"slices"
	"strings"

	"walrelay/config"
	"walrelay/outbox"
	"walrelay/postgres/slot"
	"walrelay/postgres/table"
	"walrelay/relay"
)

// Plan says how the tables of a template are published.
type Plan struct {
	Entries  []Entry
	Problems []error // events or the server's disk are at risk
	Warnings []string
}

// Entry is a table with the mode that the slot budget allows it.
type Entry struct {
	Table         Table
	PollingReason string // why it gets no slot; empty if RELAY_MODE applies
	OverBudget    bool   // no connection or advisory lock is left for it
}

// Waits reports whether the table's pipeline must not start yet.
func (e Entry) Waits() bool { return e.Table.Migrating || e.Table.inherits }

// Pipeline returns the settings of the entry's pipeline.
func (e Entry) Pipeline(template config.Pipeline) (config.Pipeline, error) {
	p, err := template.ForTable(e.Table.Name, e.Table.Slot, e.Table.Publication)
	if err != nil {
		// Use %v, not %w: one table's name does not make the configuration invalid.
		return p, fmt.Errorf("table %q is not published: %v", e.Table.Name, err)
	}

	p.TableOID = e.Table.OID
	p.PollingReason = e.PollingReason
	if p.PollingReason != "" {
		p.Config.Relay.Mode = relay.Polling
	}
	return p, nil
}

// Plan applies the budgets. The catalogs of earlier templates, which may be nil, have priority
// on the same server.
func (c *Catalog) Plan(earlier []*Catalog) Plan {
	slots := make(map[string]bool)
	for _, s := range c.slots {
		slots[s.Name] = true
	}

	var used resources
	for _, other := range earlier {
		if other != nil && other.server == c.server {
			used, _ = other.admit(other.allocate(slots), used)
		}
	}

	p := Plan{Entries: c.allocate(slots)}
	_, p.Problems = c.admit(p.Entries, used)
	var polled []outbox.Table
	for _, e := range p.Entries {
		if e.Table.inherits && !e.Table.replacesDropped() {
			p.Problems = append(p.Problems, fmt.Errorf("table %s is not published, because slot %q may hold the events of a dropped table: "+
				"run walrelay migrate up and walrelay migrate role", e.Table.Name, e.Table.Slot))
		}
		if e.PollingReason != "" && !e.OverBudget {
			polled = append(polled, e.Table.Name)
		}
		if e.Table.deletesRows() && !e.Table.hasSlot && c.template.Config.Relay.Mode == relay.Auto {
			p.Problems = append(p.Problems, fmt.Errorf("events of %s may be missing: the application deletes unpublished rows, and the table has no slot yet: "+
				"set RELAY_MODE=wal and provide a slot for every table (max_replication_slots)", e.Table.Name))
		}
	}

	if len(polled) > 0 {
		p.Warnings = append(p.Warnings, fmt.Sprintf("the slot budget is used up, so these tables are polled: %s; "+
			"if the application deletes rows before they are published, set RELAY_MODE=wal", table.FormatNames(polled)))
	}

	for _, text := range c.unmatched {
		p.Warnings = append(p.Warnings, fmt.Sprintf("no table of database %q matches %s yet", c.database, text))
	}

	for _, l := range c.leftovers {
		l.report(&p)
	}

	return p
}

// allocate adds the slots that the tables may create to slots. Existing slots are kept, and a table
// whose events may exist only in the WAL always gets one. The rest go to the oldest tables.
func (c *Catalog) allocate(slots map[string]bool) (entries []Entry) {
	cfg := c.template.Config
	existing := slices.DeleteFunc(slices.Clone(c.tables), func(t Table) bool { return t.OID == 0 })
	for _, t := range existing {
		if cfg.Relay.Mode == relay.WAL || cfg.Relay.Mode == relay.Auto && t.deletesRows() {
			slots[t.Slot] = true
		}
	}

	used := 0
	for name := range slots {
		if strings.HasPrefix(name, slot.DefaultName) && !slot.IsWake(name) {
			used++
		}
	}

	for _, t := range existing {
		e := Entry{Table: t}
		switch {
		case slots[t.Slot] || cfg.Relay.Mode == relay.Polling:
		case used >= cfg.Pipelines.SlotBudget:
			e.PollingReason = fmt.Sprintf("REPLICATION_SLOT_BUDGET=%d is used up", cfg.Pipelines.SlotBudget)
		case len(slots) >= c.maxSlots:
			e.PollingReason = "max_replication_slots or max_wal_senders is used up"
		default:
			slots[t.Slot] = true
			used++
		}

		entries = append(entries, e)
	}

	return entries
}

// Missing returns the tables that walrelay migrate up would create in matching schemas.
func (c *Catalog) Missing() (entries []Entry) {
	for _, t := range c.tables {
		if t.OID == 0 {
			entries = append(entries, Entry{Table: t})
		}
	}
	return entries
}
