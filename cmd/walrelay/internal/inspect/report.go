package inspect

import (
	"walrelay/cmd/walrelay/internal/advice"
	"walrelay/cmd/walrelay/internal/inspect/guess"
)

// Report is the result of inspecting one table.
type Report struct {
	Name string `json:"table"`
	guess.Guess
	Rows      []Group  `json:"rows,omitempty"`
	Uncounted string   `json:"uncounted,omitempty"` // the counting query, if it timed out
	Hidden    bool     `json:"hidden,omitempty"`    // row-level security can hide rows, so none are counted
	Index     string   `json:"index,omitempty"`     // CREATE INDEX statement, if polling lacks an index
	Records   []Record `json:"records,omitempty"`
	Assumed   string   `json:"assumed,omitempty"` // an open question's NAME=value on which Records depend

	Ordering *advice.Ordering `json:"ordering,omitempty"` // nil if polling keeps insertion order
}
