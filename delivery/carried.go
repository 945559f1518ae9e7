package delivery

import (
	"walrelay/checkpoint"
	"walrelay/postgres/deadletter"
)

// carried is what a session leaves to the next, which acts on it without asking PostgreSQL or Kafka again. It can harm
// records if it is outdated, so Admit clears it unless the server and the leader are provably the same.
//
// Another server may lack a dead letter, so marking its row from memory would lose the event. Another leader publishes the
// pending rows again and may fail halfway, so marking the rest from memory would leave a key on an older event.
//
// Sessions run one at a time, so it needs no lock.
type carried struct {
	Unsettled []checkpoint.Pending // rows that were published from the table, and could not be settled
	Table     uint32               // the OID of their table
	Routed    deadletter.Horizon   // older dead letters have this relay's topics and keys
}

// Carry replaces the rows of a table that were published, and could not be settled.
func (l *Leadership) Carry(table uint32, rows []checkpoint.Pending) {
	l.carried.Table = table
	l.carried.Unsettled = rows
}

// CarryAlso adds such rows, and returns all of them.
func (l *Leadership) CarryAlso(rows []checkpoint.Pending) []checkpoint.Pending {
	l.carried.Unsettled = append(l.carried.Unsettled, rows...)
	return l.carried.Unsettled
}

// Carried returns those rows.
func (l *Leadership) Carried() []checkpoint.Pending { return l.carried.Unsettled }

// CarriesFor reports whether they belong to the table.
func (l *Leadership) CarriesFor(table uint32) bool { return l.carried.Table == table }

// CarriedOf returns them if they do.
func (l *Leadership) CarriedOf(table uint32) []checkpoint.Pending {
	if !l.CarriesFor(table) {
		return nil
	}
	return l.carried.Unsettled
}

// Routed returns the horizon before which dead letters have this relay's topics and keys.
func (l *Leadership) Routed() deadletter.Horizon { return l.carried.Routed }

// SetRouted advances that horizon.
func (l *Leadership) SetRouted(h deadletter.Horizon) { l.carried.Routed = h }
