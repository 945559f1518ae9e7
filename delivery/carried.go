package delivery

import (
	"walrelay/checkpoint"
	"walrelay/postgres/deadletter"
)

// Carried is what a session leaves to the next, which acts on it without asking PostgreSQL or Kafka again. It can harm
// records if it is outdated, so Admit clears it unless the server and the leader are provably the same.
//
// Another server may lack a dead letter, so marking its row from memory would lose the event. Another leader publishes the
// pending rows again and may fail halfway, so marking the rest from memory would leave a key on an older event.
//
// Sessions run one at a time, so it needs no lock.
type Carried struct {
	Unsettled []checkpoint.Pending // rows that were published from the table, and could not be settled
	Table     uint32               // the OID of their table
	Routed    deadletter.Horizon   // older dead letters have this relay's topics and keys
}

// Carry replaces the rows of a table that were published, and could not be settled.
func (l *Leadership) Carry(table uint32, rows []checkpoint.Pending) {
	l.Carried.Table = table
	l.Carried.Unsettled = rows
}

// CarriedOf returns those rows if they belong to the table.
func (l *Leadership) CarriedOf(table uint32) []checkpoint.Pending {
	if l.Carried.Table != table {
		return nil
	}
	return l.Carried.Unsettled
}
