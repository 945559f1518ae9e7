package decoder

import (
	"encoding/binary"
	"testing"

	"walrelay/outbox"
)

func TestMayBeOutbox(t *testing.T) {
	d := New(outbox.Table{Schema: "public", Name: "outbox"}, outbox.Columns{}, 0)
	d.AcceptFormerNames(7, 100, 200)
	for _, c := range []struct {
		what  string
		oid   uint32
		names string
		want  bool
	}{
		{"the outbox", 7, "public\x00outbox\x00", true},
		{"the outbox under another name", 7, "old\x00events\x00", true},
		{"a table that had its name", 8, "public\x00outbox\x00", true},
		{"a truncated message", 8, "public\x00ord", true},
		{"another table", 8, "public\x00orders\x00", false},
		{"its name in another schema", 8, "tenant\x00outbox\x00", false},
	} {
		if got := d.MayBeOutbox(append(binary.BigEndian.AppendUint32([]byte{'R'}, c.oid), c.names...)); got != c.want {
			t.Errorf("%s: got %v, want %v", c.what, got, c.want)
		}
	}
}
