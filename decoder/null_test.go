package decoder

import (
	"errors"
	"testing"
)

func TestTypesAndAggregateMayBeNullOnlyWithATopic(t *testing.T) {
	for column, r := range map[string]mapping{"aggregate_type": colAggregateType, "aggregate_id": colAggregateID, "event_type": colEventType} {
		d := described(t, nativeColumns(), 0)
		if _, err := d.Decode(encodeInsert(1, set(nativeText(), r, null()))); err != nil {
			t.Fatalf("%s, with a topic: %v", column, err)
		}

		ev := d.Event()
		if got := map[mapping][]byte{colAggregateType: ev.AggregateType, colAggregateID: ev.AggregateID, colEventType: ev.EventType}[r]; got != nil {
			t.Errorf("%s is %q", column, got)
		}
		_, err := d.Decode(encodeInsert(1, set(set(nativeText(), r, null()), colTopic, null())))
		if row, ok := errors.AsType[*RowError](err); !ok || row.Column != column || row.RowID != 42 || !errors.Is(err, errNull) {
			t.Errorf("%s, without a topic: %v", column, err)
		}
	}
}
