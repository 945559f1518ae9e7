package replication

import (
	"testing"

	"walrelay/checkpoint"
	"walrelay/outbox"
)

func TestListedIDIsSkippedOnlyOncePerTransaction(t *testing.T) {
	const xid = 7
	row := checkpoint.Row{Text: "1\x001"}.WithOrigin(0, xid)
	var m resumeState
	m.load(resumeInput{reusableIDs: true}, resumePlan{skip: []checkpoint.Pending{{Row: row, XID: xid}}})
	if !m.isPublished(row, xid, outbox.Position{LSN: 100}) {
		t.Error("the listed event is published again")
	}

	m.pass(row, xid)
	if m.isPublished(row, xid, outbox.Position{LSN: 100, Ordinal: 1}) {
		t.Error("the second event with that id is skipped")
	}
}
