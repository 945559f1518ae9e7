package state

import (
	"encoding/json"
	"testing"

	"walrelay/outbox"
)

func TestProgressRoundTrip(t *testing.T) {
	const stream = "walrelay a+b c"
	at := outbox.Position{Ordinal: 7} // the LSN is stored in its own column
	published := outbox.Position{LSN: 0xFF_0000_0001, Ordinal: 3}
	for text, want := range map[string]Progress{
		Progress{Settled: at, Published: published, Process: "P"}.text(stream): {Settled: at, Published: published, Process: "P"},
		Progress{Settled: at, Process: "P"}.text(stream):                       {Settled: at, Process: "P"},
		"P 7 " + stream: {Settled: at, Process: "P"}, // written by an earlier release
	} {
		var got Progress
		got.parse(text, stream)
		if got != want {
			t.Errorf("%q: %+v, want %+v", text, got, want)
		}
		got.parse(text, "walrelay a")
		if got != (Progress{OtherStream: stream}) {
			t.Errorf("parse(%q) accepted the wrong stream", text)
		}
	}
}

func TestSlotRecordRoundTrip(t *testing.T) {
	const stored = "walrelay 00000001000000A0 1700000000 0000000100000010 0000002"
	want := SlotRecord{Slot: "walrelay", Confirmed: 0x1_0000_00A0, Limit: 9, DeletedAt: 1700000000, Verified: 0x1_0000_0010, Timeline: 2}
	var got SlotRecord
	if err := got.merge(stored, 9, true); err != nil || got != want || got.text() != stored {
		t.Errorf("got %+v, encoded as %q, and error %v; want %+v", got, got.text(), err, want)
	}
}

// A spare row counts only if it is more recent than the usual row.
func TestMostRecentSlotRecordWins(t *testing.T) {
	var got SlotRecord
	for _, r := range []SlotRecord{{Slot: "s", Confirmed: 10, Limit: 11}, {Slot: "s", Confirmed: 30, Limit: 31}, {Slot: "s", Confirmed: 20, Limit: 21}} {
		if err := got.merge(r.text(), r.Limit, true); err != nil {
			t.Fatal(err)
		}
	}
	if got.Confirmed != 30 || got.Limit != 31 {
		t.Errorf("got %+v, want the record with limit 31", got)
	}
}

func TestJSONRowsRoundTrip(t *testing.T) {
	roundTrip[Gap](t, `{"cause":"slot_moved","from":16,"to":32,"at":"2026-01-02T03:04:05Z","open":true,"wal_only":true}`)
	roundTrip[PublicationRecord](t, `{"version":{"name":"p","oid":"1","xmin":"2","options":"o","members":"3","scope":"s","storage":"4:5","types":"t"},`+
		`"table_oid":6,"table_since":7}`)
	roundTrip[Sharding](t, `{"count":4,"key":"k","unused":2,"stop":true,"stop_at":16}`)
	roundTrip[Sharding](t, `{"count":1}`)
	roundTrip[Settings](t, `{"delivery":"exactly-once","after_publish":"mark"}`)
	roundTrip[LastLeader](t, `{"poller":"2-p","stored_from":16}`)
}

func roundTrip[Row any](t *testing.T, stored string) {
	t.Helper()
	var row Row
	if err := json.Unmarshal([]byte(stored), &row); err != nil {
		t.Fatal(err)
	}
	if got, err := json.Marshal(row); err != nil || string(got) != stored {
		t.Errorf("got %s and error %v, want %s", got, err, stored)
	}
}

func TestPackedValuesKeepTheirStoredForm(t *testing.T) {
	if timeline := Moves(2).Timeline(3); timeline != 0x00020003 || MovesIn(timeline) != 2 {
		t.Errorf("timeline 3 after 2 moves is %08x, which counts %d moves", timeline, MovesIn(timeline))
	}
	for name, want := range map[Process]bool{"": false, "JBSWY3DP": false, "2-JBSWY3DP": true, NewProcess(): true} {
		if name.RecordsSlot() != want {
			t.Errorf("process %q: RecordsSlot is not %t", name, want)
		}
	}
}
