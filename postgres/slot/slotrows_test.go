package slot

import (
	"encoding/binary"
	"errors"
	"hash/maphash"
	"slices"
	"testing"

	"walrelay/outbox"
	"walrelay/postgres"
	"walrelay/postgres/table"
)

func relationMessage(oid uint32, name string, columns ...string) []byte {
	b := append(binary.BigEndian.AppendUint32([]byte{'R'}, oid), "public\x00"+name+"\x00d"...)
	b = binary.BigEndian.AppendUint16(b, uint16(len(columns)))
	for _, c := range columns {
		b = binary.BigEndian.AppendUint64(append(b, "\x00"+c+"\x00"...), 0) // type and modifier
	}
	return b
}

func insertMessage(oid uint32, values ...string) []byte {
	b := binary.BigEndian.AppendUint16(append(binary.BigEndian.AppendUint32([]byte{'I'}, oid), 'N'), uint16(len(values)))
	for _, v := range values {
		b = append(binary.BigEndian.AppendUint32(append(b, 't'), uint32(len(v))), v...)
	}
	return b
}

func TestHeldRowsAreThoseOfTheOutbox(t *testing.T) {
	o := &table.Outbox{Table: outbox.Table{Schema: "public", Name: "outbox"}}
	o.Columns.ID = "id"
	r := slotRowsReader{outbox: o, relations: []uint32{1, 2}, idAt: map[uint32]int{}, rows: SlotRows{seed: maphash.MakeSeed()}}
	for _, message := range [][]byte{
		relationMessage(1, "former_name", "id", "payload"), insertMessage(1, "renamed", "payload"),
		relationMessage(2, "outbox_1", "payload", "id"), insertMessage(2, "payload", "padded  "),
		relationMessage(3, "outbox", "id"), insertMessage(3, "replaced"),
		relationMessage(4, "orders", "id"), insertMessage(4, "order"),
		relationMessage(1, "outbox", "former_id"),
	} {
		if err := r.add(message); err != nil {
			t.Fatal(err)
		}
	}

	slices.Sort(r.rows.hashes)
	for id, want := range map[string]bool{"renamed": true, "padded": true, "replaced": true, "order": false, "payload": false} {
		if r.rows.Contains(id) != want {
			t.Errorf("Contains(%q) = %v", id, !want)
		}
	}

	if err := r.add(insertMessage(1, "7")); !errors.As(err, new(*postgres.FatalError)) {
		t.Errorf("an insert without the id column: error %v, want a refusal", err)
	}
}
