package migrations

import (
	"strings"
	"testing"

	"walrelay/decoder"
	"walrelay/outbox"
)

func TestNoteOnAMissingPartitionKey(t *testing.T) {
	o := Options{Columns: outbox.Columns{AggregateID: "aggregate_id", PartitionKey: "partition_key", Headers: "-", Topic: "-", CreatedAt: "-"}}
	for column, want := range map[string]string{"aggregate_id": "the aggregate id is always the record key", "order_id": "records have no key"} {
		if notes := missingColumnNotes(o, []decoder.Column{{Name: column}}); len(notes) != 1 || !strings.Contains(notes[0], want) {
			t.Errorf("with the column %s, the notes are %q, want %q", column, notes, want)
		}
	}
}
