package decoder

import (
	"encoding/binary"
	"errors"
	"fmt"
	"strings"
	"testing"

	"github.com/jackc/pglogrepl"

	"walrelay/outbox"
)

func TestShapeErrors(t *testing.T) {
	without := func(r mapping) []column {
		columns := nativeColumns()
		return append(columns[:r:r], columns[r+1:]...)
	}

	with := func(r mapping, oid uint32) []column {
		columns := nativeColumns()
		columns[r].oid = oid
		return columns
	}

	for _, test := range []struct {
		name    string
		columns []column
		want    *ShapeError // only Column, Variable and Found are compared; nil expects no error
	}{
		{"all", nativeColumns(), nil},
		{"no id", without(colID), &ShapeError{Column: "id", Variable: "OUTBOX_COLUMN_ID"}},
		{"no event id", without(colEventID), &ShapeError{Column: "event_id", Variable: "OUTBOX_COLUMN_EVENT_ID"}},
		{"no aggregate type", without(colAggregateType), &ShapeError{Column: "aggregate_type", Variable: "OUTBOX_COLUMN_AGGREGATE_TYPE"}},
		{"no aggregate id", without(colAggregateID), &ShapeError{Column: "aggregate_id", Variable: "OUTBOX_COLUMN_AGGREGATE_ID"}},
		{"no event type", without(colEventType), &ShapeError{Column: "event_type", Variable: "OUTBOX_COLUMN_EVENT_TYPE"}},
		{"no payload", without(colPayload), &ShapeError{Column: "payload", Variable: "OUTBOX_COLUMN_PAYLOAD"}},
		{"no headers", without(colHeaders), nil},
		{"no topic", without(colTopic), nil},
		{"no partition key", without(colPartitionKey), nil},
		{"no created at", without(colCreatedAt), nil},
		{"no published at", without(colPublishedAt), nil},
		{"no column", nil, &ShapeError{Column: "id", Variable: "OUTBOX_COLUMN_ID"}},
		{"uuid id", with(colID, 2950), nil},
		{"numeric id", with(colID, 1700), &ShapeError{Column: "id", Variable: "OUTBOX_COLUMN_ID", Found: "numeric"}},
		{"event id bigint", with(colEventID, 20), nil},
		{"aggregate id numeric", with(colAggregateID, 1700), &ShapeError{Column: "aggregate_id", Variable: "OUTBOX_COLUMN_AGGREGATE_ID", Found: "numeric"}},
		{"payload xml", with(colPayload, 142), &ShapeError{Column: "payload", Variable: "OUTBOX_COLUMN_PAYLOAD", Found: "xml"}},
		{"payload text[]", with(colPayload, 1009), &ShapeError{Column: "payload", Variable: "OUTBOX_COLUMN_PAYLOAD", Found: "_text"}},
		{"payload unknown", with(colPayload, 4999), &ShapeError{Column: "payload", Variable: "OUTBOX_COLUMN_PAYLOAD", Found: "oid 4999"}},
		{"headers text", with(colHeaders, 25), nil},
		{"headers bigint", with(colHeaders, 20), &ShapeError{Column: "headers", Variable: "OUTBOX_COLUMN_HEADERS", Found: "int8"}},
		{"created at date", with(colCreatedAt, 1082), &ShapeError{Column: "created_at", Variable: "OUTBOX_COLUMN_CREATED_AT", Found: "date"}},
		{"published at boolean", with(colPublishedAt, 16), &ShapeError{Column: "published_at", Variable: "OUTBOX_COLUMN_PUBLISHED_AT", Found: "bool"}},
		{"time of a user-defined type", with(colCreatedAt, 20000),
			&ShapeError{Column: "created_at", Variable: "OUTBOX_COLUMN_CREATED_AT", Found: "a user-defined type (oid 20000)"}},
		{"id of a domain", with(colID, 20001), nil},
		{"id of a domain over numeric", with(colID, 20002), &ShapeError{Column: "id", Variable: "OUTBOX_COLUMN_ID", Found: "a domain over numeric"}},
		{"payload of an enum", with(colPayload, 20000), nil},
		{"headers of a domain", with(colHeaders, 20003), nil},
	} {
		t.Run(test.name, func(t *testing.T) {
			d := newDecoder(0)
			for _, typ := range [][]byte{encodeType(20000, "public", "mood"), encodeType(20001, "", "int4"),
				encodeType(20002, "", "numeric"), encodeType(20003, "", "jsonb")} {
				if _, err := d.Decode(typ); err != nil {
					t.Fatal(err)
				}
			}

			kind, err := d.Decode(encodeRelation(1, "public", "outbox", test.columns))
			if test.want == nil {
				if err != nil {
					t.Fatal(err)
				}
				return
			}

			var shape *ShapeError
			if kind != KindRelation || !errors.As(err, &shape) {
				t.Fatalf("%s, %v", kind, err)
			}
			if shape.Column != test.want.Column || shape.Variable != test.want.Variable || shape.Missing != (test.want.Found == "") {
				t.Errorf("%+v", shape)
			}

			for _, part := range []string{"public.outbox", test.want.Column, test.want.Variable, test.want.Found, shape.Want} {
				if !strings.Contains(err.Error(), part) {
					t.Errorf("%q does not contain %q", err, part)
				}
			}
			// Rows of the incompatible table must fail too, and not be skipped as another table's.
			if _, err := d.Decode(encodeInsert(1, nativeText())); !errors.As(err, &shape) {
				t.Errorf("its row: %v", err)
			}
		})
	}
}

// One column can be mapped to several fields.
func TestColumnMappedToSeveralFields(t *testing.T) {
	columns := defaultColumns()
	columns.AggregateID = "event_id"
	columns.PartitionKey = "event_id"
	d := New(outbox.Table{Schema: "public", Name: "outbox"}, columns, 0)
	if _, err := d.Decode(encodeRelation(1, "public", "outbox", nativeColumns())); err != nil {
		t.Fatal(err)
	}
	if _, err := d.Decode(encodeInsert(1, nativeText())); err != nil {
		t.Fatal(err)
	}

	ev := d.Event()
	if ev.ID.String() != exampleUUID || string(ev.AggregateID) != exampleUUID || string(ev.PartitionKey) != exampleUUID {
		t.Errorf("%s", describeEvent(ev))
	}
}

func TestRequireOID(t *testing.T) {
	const own, other, from, to = 1, 2, 100, 200
	for _, c := range []struct {
		id            uint32
		name          string
		commit        pglogrepl.LSN
		ours, renamed bool
	}{
		{own, "former", from - 1, true, false},
		{own, "outbox", to, true, false},
		{own, "later", to, false, true},
		{other, "outbox", from - 1, true, false}, // the table that was replaced
		{other, "outbox", from, false, false},
		{other, "outbox", to, false, true},
		{other, "unrelated", to, false, false},
	} {
		d := newDecoder(0)
		d.AcceptFormerNames(own, from, to)
		d.RequireOID(true)

		d.begin.FinalLSN = c.commit
		for _, msg := range [][]byte{encodeRelation(c.id, "public", c.name, nativeColumns()), encodeInsert(c.id, nativeText())} {
			if _, err := d.Decode(msg); err != nil {
				t.Fatal(err)
			}
		}

		if ours := d.Event() != nil; ours != c.ours || d.Renamed() != c.renamed {
			t.Errorf("%+v: got ours %t, renamed %t", c, ours, d.Renamed())
		}
	}
}

// If the outbox is renamed and another table takes its name, events come from the new table only.
func TestTableSwapped(t *testing.T) {
	d := described(t, nativeColumns(), 0)
	ours := func(id uint32) bool {
		t.Helper()
		if _, err := d.Decode(encodeInsert(id, nativeText())); err != nil {
			t.Fatal(err)
		}
		return d.Event() != nil
	}

	decode := func(msg []byte) {
		t.Helper()
		if _, err := d.Decode(msg); err != nil {
			t.Fatal(err)
		}
	}
	if !ours(1) {
		t.Fatal("an outbox row was skipped")
	}

	decode(encodeRelation(1, "public", "outbox_old", nativeColumns()))
	if ours(1) {
		t.Error("a row of the renamed table became an event")
	}

	decode(encodeRelation(2, "public", "outbox", nativeColumns()))
	if !ours(2) || ours(1) {
		t.Error("events do not come only from the table that took the name")
	}

	decode(encodeRelation(3, "other", "outbox", nativeColumns()))
	if ours(3) || !ours(2) {
		t.Error("a table in another schema was treated as the outbox")
	}

	decode(encodeRelation(3, "public", "outbox", nativeColumns()))
	if !ours(3) || ours(2) || ours(1) || !ours(3) {
		t.Error("two relations were treated as the outbox")
	}
	decode(encodeRelation(1, "public", "outbox", nativeColumns()))
	if !ours(1) || ours(3) {
		t.Error("the table was not recognized after being renamed back")
	}
}

func TestTruncatedReportsOnlyTheOutbox(t *testing.T) {
	d := described(t, nativeColumns(), 0)
	for relations, want := range map[string]bool{"\x00\x00\x00\x00": false, "\x00\x00\x00\x01\x00\x00\x00\x02": true, "\x00\x00\x00\x02": false} {
		msg := binary.BigEndian.AppendUint32([]byte{'T'}, uint32(len(relations)/4))
		if _, err := d.Decode(append(append(msg, 0), relations...)); err != nil || d.Truncated() != want {
			t.Errorf("%q: %t, %v", relations, d.Truncated(), err)
		}
	}
}

// The type cache is bounded, and drops an OID that no longer refers to a domain.
func TestTypesAreBounded(t *testing.T) {
	d := newDecoder(0)
	for i := range uint32(3 * maxTypes) {
		if _, err := d.Decode(encodeType(firstUnfixedOID+i, "", "int8")); err != nil {
			t.Fatal(err)
		}
	}

	if len(d.types) > maxTypes {
		t.Errorf("%d types are cached", len(d.types))
	}

	last := uint32(firstUnfixedOID + 3*maxTypes - 1)
	if d.typeOf(last) != typeInt8 {
		t.Error("the newest domain is not known")
	}
	if _, err := d.Decode(encodeType(last, "public", "mood")); err != nil || d.typeOf(last) != typeUser {
		t.Errorf("an enum is still a domain (%v)", err)
	}
	if _, err := d.Decode(encodeType(last, "", strings.Repeat("x", 1000))); err != nil || d.typeOf(last) != typeUser {
		t.Errorf("an over-long name was cached (%v)", err)
	}
}

// The error lists only the first columns of a wide table.
func TestManyColumns(t *testing.T) {
	var columns []column
	for i := range 1600 {
		columns = append(columns, column{fmt.Sprintf("c%d", i), 25})
	}
	_, err := newDecoder(0).Decode(encodeRelation(1, "public", "outbox", columns))
	if err == nil || !strings.Contains(err.Error(), "c19, and 1580 more") {
		t.Error(err)
	}
}

// A type resolves the same by OID and, as the base of a domain, by name.
func TestTypesByIDAndName(t *testing.T) {
	for name, oid := range map[string]uint32{"text": 25, "varchar": 1043, "bpchar": 1042, "name": 19, "int2": 21, "int4": 23, "int8": 20,
		"uuid": 2950, "json": 114, "jsonb": 3802, "bytea": 17, "timestamp": 1114, "timestamptz": 1184, "numeric": 1700} {
		d := newDecoder(0)
		if _, err := d.Decode(encodeType(20000, "", name)); err != nil {
			t.Fatal(err)
		}
		if got, want := d.typeOf(20000), d.typeOf(oid); got != want || (got == typeOther) != (name == "numeric") {
			t.Errorf("%s: %d by name, %d by id", name, got, want)
		}
		if got := d.baseOID(20000); got != oid {
			t.Errorf("%s: the base type is %d, want %d", name, got, oid)
		}
	}
}

// CheckShape reports the same error for catalog columns as Decode does for published ones.
func TestCheckShape(t *testing.T) {
	table := outbox.Table{Schema: "public", Name: "outbox"}
	columns := func(change func([]column) []column) (catalogue []Column, published []column) {
		published = change(nativeColumns())
		for _, c := range published {
			catalogue = append(catalogue, Column{c.name, c.oid})
		}
		return catalogue, published
	}

	for name, change := range map[string]func([]column) []column{
		"sound":      func(c []column) []column { return c },
		"missing":    func(c []column) []column { return c[1:] },
		"wrong type": func(c []column) []column { c[colPayload].oid = 1700; return c },
		"several":    func(c []column) []column { c[colPayload].oid = 1700; return c[1:] },
		"none":       func([]column) []column { return nil },
	} {
		catalogue, published := columns(change)
		_, want := newDecoder(0).Decode(encodeRelation(1, "public", "outbox", published))
		got := CheckShape(table, defaultColumns(), catalogue, More{})
		if n := map[string]int{"sound": 0, "missing": 1, "wrong type": 1, "several": 2, "none": 6}[name]; len(got) != n {
			t.Errorf("%s: %d problems, want %d: %v", name, len(got), n, got)
		} else if n > 0 && fmt.Sprint(got[0]) != fmt.Sprint(want) {
			t.Errorf("%s: %v, want %v", name, got[0], want)
		}
	}
}
