package delivery

import (
	"walrelay/checkpoint"
	"walrelay/postgres/deadletter"
)

// Carried is the part of Memory on which a session acts without asking PostgreSQL or Kafka again. It can harm
// records if it is outdated, so Admit clears it unless the server and the leader are provably the same.
//
// Another server may lack a dead letter, so marking its row from memory would lose the event. Another leader publishes the
// pending rows again and may fail halfway, so marking the rest from memory would leave a key on an older event.
//
// Sessions run one at a time, so it needs no lock.
type Carried struct {
	rows   []checkpoint.Pending // published from the table, and not settled
	table  uint32               // the OID of their table
	routed deadletter.Horizon
}

// Replace replaces the rows of a table that were published, and could not be settled.
func (c *Carried) Replace(table uint32, rows []checkpoint.Pending) {
	c.table = table
	c.rows = rows
}

// Add adds such rows, and returns all of them.
func (c *Carried) Add(rows []checkpoint.Pending) []checkpoint.Pending {
	c.rows = append(c.rows, rows...)
	return c.rows
}

// Adopt adds the rows that a stream has published. It drops those of another table.
func (c *Carried) Adopt(table uint32, rows []checkpoint.Pending) {
	if !c.BelongsTo(table) {
		c.Replace(table, nil)
	}
	c.Add(rows)
}

// Rows returns the rows that the next publisher must settle before it reads.
func (c *Carried) Rows() []checkpoint.Pending { return c.rows }

// BelongsTo reports whether those are rows of the table.
func (c *Carried) BelongsTo(table uint32) bool { return c.table == table }

// Routed returns the horizon before which dead letters have this relay's topics and keys.
func (c *Carried) Routed() deadletter.Horizon { return c.routed }

// SetRouted advances that horizon.
func (c *Carried) SetRouted(h deadletter.Horizon) { c.routed = h }
