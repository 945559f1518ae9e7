package checkpoint

import (
	"encoding/binary"
	"math"
)

// Generation identifies the period between two restarts of a table's row ids, as by TRUNCATE …
// RESTART IDENTITY. It takes the place of the secondary key if an integer is all that identifies a
// row. It is 0 until the first restart, and for all other tables.
//
// The row with a published event's id is settled only if the event is of the current generation, or
// if the event's transaction wrote that row. Otherwise the row stays pending, which can cause a
// duplicate but no loss.
type Generation uint32

// UnknownGeneration is for a row that may predate the last restart. It never counts as current.
const UnknownGeneration Generation = math.MaxUint32

// WithOrigin returns the row qualified by its generation and, if it was streamed, its transaction.
// Rows with the same id and different origins are unequal. The origin is stored in EventID, which
// a row with text keys does not otherwise use. Other rows are returned unchanged.
func (r Row) WithOrigin(g Generation, xid uint32) Row {
	if r.Text != "" {
		binary.BigEndian.PutUint32(r.EventID[:], uint32(g))
		binary.BigEndian.PutUint32(r.EventID[4:], xid)
	}
	return r
}

// Generation returns the generation that WithOrigin set.
func (r Row) Generation() Generation {
	if r.Text == "" {
		return 0
	}
	return Generation(binary.BigEndian.Uint32(r.EventID[:]))
}

// listGenerations holds the generations of Record.Unsettled and Record.Ahead. In a checkpoint record
// with text keys, it takes the place of the second half of Record.Server.EventID. Earlier releases
// stored zeros there.
type listGenerations struct{ unsettled, ahead Generation }

func generationsOf(s Record) listGenerations {
	return listGenerations{sharedGeneration(s.Unsettled), sharedGeneration(s.Ahead)}
}

// sharedGeneration returns the generation that all rows share, or else UnknownGeneration.
func sharedGeneration(rows []Pending) (g Generation) {
	for i, p := range rows {
		if i > 0 && g != p.Row.Generation() {
			return UnknownGeneration
		}
		g = p.Row.Generation()
	}
	return g
}

// pack returns the stored form of server and g.
func (g listGenerations) pack(server Row) Row {
	binary.BigEndian.PutUint32(server.EventID[8:], uint32(g.unsettled))
	binary.BigEndian.PutUint32(server.EventID[12:], uint32(g.ahead))
	return server
}

// unpackGenerations is the inverse of pack.
func unpackGenerations(stored Row) (g listGenerations, server Row) {
	g.unsettled = Generation(binary.BigEndian.Uint32(stored.EventID[8:]))
	g.ahead = Generation(binary.BigEndian.Uint32(stored.EventID[12:]))
	return g, listGenerations{}.pack(stored)
}

// assign gives each of the rows this generation.
func (g Generation) assign(rows []Pending) []Pending {
	for i := range rows {
		rows[i].Row = rows[i].Row.WithOrigin(g, 0)
	}
	return rows
}
