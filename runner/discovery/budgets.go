package discovery

import (
	"cmp"
	"fmt"

	"walrelay/outbox"
	"walrelay/postgres/table"
	"walrelay/relay"
)

// The connections that stay open, as in docs/development/invariants.md.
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

// lockBudgetSQL is half of the shared lock table, in which each table keeps its advisory locks.
const lockBudgetSQL = `current_setting('max_locks_per_transaction')::int
  * (current_setting('max_connections')::int + current_setting('max_prepared_transactions')::int) / 2`

// The advisory locks of a table: that of its leader, and unless it is pooled, two for its assignment.
const (
	pooledLocks   = 1
	pipelineLocks = 3
)

// resources is an amount of what all templates on a server share.
type resources struct{ connections, locks int }

// admit applies the budgets, of which earlier templates have taken used. It returns the new total,
// and errors that name the tables that do not fit. Tables with a slot come first, because it would
// retain WAL, and then the oldest.
func (c *Catalog) admit(entries []Entry, used resources) (resources, []error) {
	budget := cmp.Or(c.template.Config.Pipelines.ConnectionBudget, c.budget.connections)
	used.connections += sharedConnections
	needed := used
	var noConnection, noLock []outbox.Table
	pooled := 0
	seen := 0
	for _, withSlot := range []bool{true, false} {
		for i, e := range entries {
			if e.Table.hasSlot != withSlot {
				continue
			}

			cost := c.cost(e, pooled)
			wanted := c.cost(e, seen)
			needed = resources{needed.connections + wanted.connections, needed.locks + wanted.locks}

			if c.pools(e) {
				seen++
			}

			switch {
			case used.connections+cost.connections > budget:
				entries[i].OverBudget = true
				noConnection = append(noConnection, e.Table.Name)
			case used.locks+cost.locks > c.budget.locks:
				entries[i].OverBudget = true
				noLock = append(noLock, e.Table.Name)
			default:
				used = resources{used.connections + cost.connections, used.locks + cost.locks}
				if c.pools(e) {
					pooled++
				}
			}
		}
	}

	var errs []error
	if len(noConnection) > 0 {
		errs = append(errs, fmt.Errorf("the connection budget of %d is used up, so these tables are not published: %s; all tables need %d: "+
			"raise PostgreSQL's connection limits or RELAY_CONNECTION_BUDGET", budget, table.FormatNames(noConnection), needed.connections))
	}
	if len(noLock) > 0 {
		errs = append(errs, fmt.Errorf("the budget of %d advisory locks, half of PostgreSQL's lock table, is used up, so these tables are not published: %s; "+
			"all tables need %d: raise max_locks_per_transaction", c.budget.locks, table.FormatNames(noLock), needed.locks))
	}

	return used, errs
}

func (c *Catalog) polls(e Entry) bool {
	return c.template.Config.Relay.Mode == relay.Polling || e.PollingReason != ""
}

func (c *Catalog) pools(e Entry) bool { return c.polls(e) && c.template.PoolsPolledTables() }

// cost returns what a table adds to a template that has this many pooled tables already.
func (c *Catalog) cost(e Entry, pooled int) resources {
	switch workers := c.template.Config.Pipelines.PoolWorkers; {
	case !c.polls(e):
		return resources{streamConnections, pipelineLocks}
	case !c.pools(e):
		return resources{pollConnections, pipelineLocks}
	case pooled < workers, pooled == workers && e.PollingReason != "": // a worker, or the slot that wakes the tables
		return resources{pollConnections, pooledLocks}
	}
	return resources{0, pooledLocks}
}
