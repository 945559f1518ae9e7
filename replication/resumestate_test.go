package replication

import (
	"slices"
	"testing"

	"walrelay/checkpoint"
	"walrelay/outbox"
)

// The tracker lists the rows that the stream has passed. If they also stayed on the inherited list,
// the checkpoint record would grow with every short session.
func TestSkipListShrinksAsTheStreamAdvances(t *testing.T) {
	var rows []checkpoint.Pending
	for id := range int64(4) {
		rows = append(rows, checkpoint.Pending{Row: checkpoint.Row{RowID: id + 1}})
	}

	var resume resumeState
	resume.load(resumeInput{}, resumePlan{skip: rows})
	for i, p := range rows {
		if !resume.isPublished(p.Row, p.XID, outbox.Position{LSN: 100, Ordinal: uint32(i)}) {
			t.Errorf("row %d is not skipped", p.Row.RowID)
		}
		resume.pass(p.Row, p.XID)
		if got := resume.remaining(); !slices.Equal(got, rows[i:]) {
			t.Errorf("at row %d, %v remain, want %v", p.Row.RowID, got, rows[i:])
		}
	}
}
