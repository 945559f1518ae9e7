package discovery

import (
	"cmp"
	"fmt"

	"walrelay/internal/store/table"
	"walrelay/outbox"
	"walrelay/relay"
)

// The connections that stay open, as in docs/architecture.md.
const (
	sharedConnections = 5 // of one replica: pipeline.SharedConnections
	streamConnections = 2
	pollConnections   = 1
)

// connectionBudgetSQL is the default of RELAY_CONNECTION_BUDGET, for the database in row d. It depends
// only on limits, and not on their current use, so that all replicas serve the same tables.
const connectionBudgetSQL = `least(
  (current_setting('max_connections')::int - current_setting('superuser_reserved_connections')::int
   - coalesce(current_setting('reserved_connections', true)::int, 0)) * 3 / 4,
  nullif(d.datconnlimit, -1) / 4 * 3, (SELECT nullif(rolconnlimit, -1) FROM pg_roles WHERE rolname = session_user AND NOT rolsuper))`

// admit applies the connection budget, of which earlier templates have taken used. It returns the
// new total, and an error that names the tables that do not fit. Tables with a slot come first,
// because it would retain WAL, and then the oldest.
func (c *Catalog) admit(entries []Entry, used int) (int, error) {
	cfg := c.template.Config
	budget := cmp.Or(cfg.Pipelines.ConnectionBudget, c.connectionBudget)
	used += sharedConnections
	needed := used
	var refused []outbox.Table
	for _, withSlot := range []bool{true, false} {
		for i, e := range entries {
			if e.Table.hasSlot != withSlot {
				continue
			}
			cost := streamConnections
			if cfg.Relay.Mode == relay.Polling || e.PollingReason != "" {
				cost = pollConnections
			}
			needed += cost
			if used+cost > budget {
				entries[i].OverBudget, refused = true, append(refused, e.Table.Name)
			} else {
				used += cost
			}
		}
	}
	if len(refused) == 0 {
		return used, nil
	}
	return used, fmt.Errorf("the connection budget of %d is used up, so these tables are not published: %s; all tables need %d: "+
		"raise PostgreSQL's connection limits or RELAY_CONNECTION_BUDGET", budget, table.FormatNames(refused), needed)
}
