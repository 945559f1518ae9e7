package checkpoint

import (
	"encoding/hex"
	"reflect"
	"testing"

	"walrelay/outbox"
)

// The bytes are those that release 0.15.0 writes. It can include a witness row, which readers now skip.
func TestStoredRecords(t *testing.T) {
	position := Point{End: 0x1_0000_0100, Part: Part{Final: 0x1_0000_0100, Rows: 3}}
	server := Row{RowID: 1_800_000_000_000_000}
	compact := Record{
		Timeline: 2, Source: 0xCAFE0001, Position: position, Server: server,
		Unsettled: []Pending{{Row: Row{RowID: 41, EventID: outbox.EventID{0x41}}}},
		Ahead: []Pending{
			{XID: 900, Row: Row{RowID: 43, EventID: outbox.EventID{0x43}}},
			{XID: 899, Row: Row{RowID: 42, EventID: outbox.EventID{0x42}}},
		},
	}
	text := Record{
		Timeline: 2, Source: 0xCAFE0001, Position: position, Server: server,
		Unsettled: []Pending{{Row: Row{Text: "41\x00"}.WithOrigin(5, 0)}},
		Ahead: []Pending{
			{XID: 900, Row: Row{Text: "order-43\x00order-43"}},
			{XID: 899, Row: Row{Text: "order-42\x000b5e1a52-6f0c-4c57-9d3e-7a1f00000042"}},
		},
	}
	empty := Record{Timeline: 2, Source: 0xCAFE0001, Position: position, Server: server}

	for _, c := range []struct {
		name       string
		stored     string
		want       Record
		hasWitness bool
	}{
		{
			name: "version 1", want: compact,
			stored: "0102cafe0001808280801000008082808010038080c489e5c5b2060000000000000000000000000000000000000000000000000000000000" +
				"000000000100524100000000000000000000000000000002880e564300000000000000000000000000000001014200000000000000000000" +
				"0000000000",
		},
		{
			name: "version 1 with a witness", want: compact, hasWitness: true,
			stored: "0102cafe0001808280801000008082808010038080c489e5c5b2060000000000000000000000000000000050400000000000000000000000" +
				"000000000100524100000000000000000000000000000002880e564300000000000000000000000000000001014200000000000000000000" +
				"0000000000",
		},
		{
			name: "version 2", want: text,
			stored: "0202cafe0001808280801000008082808010038080c489e5c5b2060000000000000000000000050000000000010002023431020002880e02" +
				"086f726465722d34330001090132010b5e1a526f0c4c579d3e7a1f00000042",
		},
		{
			name: "version 2 with a witness", want: text, hasWitness: true,
			stored: "0202cafe0001808280801000008082808010038080c489e5c5b2060000000000000000000000050000000001000202343002000100020234" +
				"31020002880e02086f726465722d34330001090132010b5e1a526f0c4c579d3e7a1f00000042",
		},
		{
			name: "version 2 with only a witness", want: empty, hasWitness: true,
			stored: "0202cafe0001808280801000008082808010038080c489e5c5b2060000000000000000000000000000000001000202343002000000",
		},
	} {
		t.Run(c.name, func(t *testing.T) {
			stored, err := hex.DecodeString(c.stored)
			must(t, err)
			got, err := ParseRecord(stored)
			must(t, err)
			if !reflect.DeepEqual(got, c.want) {
				t.Errorf("the record is read as\n%+v, want\n%+v", got, c.want)
			}

			if written := hex.EncodeToString(c.want.Append(nil)); !c.hasWitness && written != c.stored {
				t.Errorf("the record is written as\n%s, want\n%s", written, c.stored)
			}
		})
	}
}
