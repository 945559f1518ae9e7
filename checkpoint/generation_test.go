package checkpoint

import (
	"bytes"
	"testing"
)

func TestRecordKeepsGenerations(t *testing.T) {
	rows := func(generations ...Generation) (list []Pending) {
		for _, g := range generations {
			list = append(list, Pending{Row: Row{Text: "1\x001"}.WithOrigin(g, 9), XID: 9})
		}
		return list
	}

	server := Row{RowID: 5}
	encoded := Record{Server: server, Unsettled: rows(7, 7), Ahead: rows(7, 8, 8)}.Append(nil)
	got, err := ParseRecord(encoded)
	must(t, err)
	if got.Server != server || got.Unsettled[1].Row.Generation() != 7 || got.Ahead[2].Row.Generation() != UnknownGeneration {
		t.Errorf("decoded %+v, want generation 7 in Unsettled and an unknown one in Ahead", got)
	}
	if stored := []byte{10, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 7, 255, 255, 255, 255}; !bytes.Contains(encoded, stored) {
		t.Errorf("the record %x lacks %x, in which released versions expect the server and the generations", encoded, stored)
	}
	if plain := (Record{Server: server, Unsettled: rows(0, 0), Ahead: rows(0, 0, 0)}).Append(nil); encoded[0] != versionText || len(encoded) != len(plain) {
		t.Errorf("generations changed the layout from %x to %x", plain, encoded)
	}
}
