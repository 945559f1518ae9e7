package decoder

import (
	"encoding/binary"
	"errors"
	"math"
	"slices"
	"strings"
	"testing"

	"walrelay/outbox"
)

func newDecoder(rowLimit int) *Decoder {
	return New(outbox.Table{Schema: "public", Name: "outbox"}, defaultColumns(), rowLimit)
}

// described returns a decoder for which relation 1 is the outbox with these columns.
func described(tb testing.TB, columns []column, rowLimit int) *Decoder {
	tb.Helper()
	d := newDecoder(rowLimit)
	if _, err := d.Decode(encodeRelation(1, "public", "outbox", columns)); err != nil {
		tb.Fatal(err)
	}
	return d
}

// set returns a copy of row with one column replaced.
func set(row []field, r mapping, f field) []field {
	row = slices.Clone(row)
	row[r] = f // nativeColumns is in the order of the mapping constants
	return row
}

// An undecodable column yields a RowError with the decodable ids, and an event with the other
// columns.
func TestRowErrors(t *testing.T) {
	for _, test := range []struct {
		name   string
		row    []field
		column string
		err    error
	}{
		{"row id NULL", set(nativeText(), colID, null()), "id", errNull},
		{"row id unsent", set(nativeText(), colID, unsent()), "id", errUnsent},
		{"row id empty", set(nativeText(), colID, text("")), "id", errInteger},
		{"row id minus", set(nativeText(), colID, text("-")), "id", errInteger},
		{"row id hexadecimal", set(nativeText(), colID, text("2a")), "id", errInteger},
		{"row id of 65 bits", set(nativeText(), colID, text("9223372036854775808")), "id", errInteger},
		{"row id of many bits", set(nativeText(), colID, text(strings.Repeat("9", 100))), "id", errInteger},
		{"event id NULL", set(nativeText(), colEventID, null()), "event_id", errNull},
		{"event id short", set(nativeText(), colEventID, text(exampleUUID[:35])), "event_id", errUUID},
		{"event id no hex", set(nativeText(), colEventID, text("g"+exampleUUID[1:])), "event_id", errUUID},
		{"event id dashes", set(nativeText(), colEventID, text(strings.ReplaceAll(exampleUUID, "-", "_"))), "event_id", errUUID},
		{"payload unsent", set(nativeText(), colPayload, unsent()), "payload", errUnsent},
		{"created at German", set(nativeText(), colCreatedAt, text("30.11.2026 10:00:00 UTC")), "created_at", errTimestamp},
		{"published at unsent", set(nativeText(), colPublishedAt, unsent()), "published_at", errUnsent},
		{"two columns", set(set(nativeText(), colPayload, unsent()), colEventID, text("")), "event_id", errUUID},
	} {
		t.Run(test.name, func(t *testing.T) {
			d := described(t, nativeColumns(), 0)
			kind, err := d.Decode(encodeInsert(1, test.row))
			var row *RowError
			if kind != KindInsert || !errors.As(err, &row) {
				t.Fatalf("%s, %v", kind, err)
			}
			if row.Column != test.column || !errors.Is(err, test.err) {
				t.Errorf("got %v, want column %q: %v", err, test.column, test.err)
			}
			if test.column != "id" && row.RowID != 42 {
				t.Errorf("row id %d is not known", row.RowID)
			}
			if test.column != "event_id" && row.EventID.String() != exampleUUID {
				t.Errorf("event id %s is not known", row.EventID)
			}
			if ev := d.Event(); ev == nil || string(ev.PartitionKey) != "k" || string(ev.Topic) != "t" {
				t.Errorf("the event lacks the decodable columns: %+v", ev)
			}
			if _, err := d.Decode(encodeInsert(1, nativeText())); err != nil {
				t.Errorf("next row: %v", err)
			}
		})
	}
}

func TestKeysAndDocumentsByType(t *testing.T) {
	for _, test := range []struct {
		name    string
		mapping mapping
		oid     uint32
		f       field
		want    string // in the format of func value
	}{
		{"bigint key in text", colAggregateID, 20, text("-1"), `"-1"`},
		{"integer key", colAggregateID, 23, text("7"), `"7"`},
		{"smallint key", colPartitionKey, 21, text("-2"), `"-2"`},
		{"uuid key in text", colAggregateID, 2950, text(exampleUUID), `"` + exampleUUID + `"`},
		{"key of a user-defined type", colPartitionKey, 20000, text("k"), `"k"`},
		{"char key", colAggregateID, 1042, text("k  "), `"k  "`},
		{"bytea in text", colPayload, 17, text(`\x00ff5c`), "x00ff5c"},
		{"empty bytea in text", colPayload, 17, text(`\x`), `""`},
		{"varchar", colPayload, 1043, text(""), `""`},
		{"payload of a user-defined type", colPayload, 20000, text("x"), `"x"`},
		{"headers as json", colHeaders, 114, text("{}"), `"{}"`},
		{"topic as name", colTopic, 19, text("a"), `"a"`},
	} {
		t.Run(test.name, func(t *testing.T) {
			columns := nativeColumns()
			columns[test.mapping].oid = test.oid
			d := described(t, columns, 0)
			if _, err := d.Decode(encodeInsert(1, set(nativeText(), test.mapping, test.f))); err != nil {
				t.Fatal(err)
			}

			ev := d.Event()
			got := map[mapping][]byte{colAggregateID: ev.AggregateID, colPartitionKey: ev.PartitionKey, colPayload: ev.Payload,
				colHeaders: ev.Headers, colTopic: ev.Topic}[test.mapping]
			if value(got) != test.want {
				t.Errorf("got %s, want %s", value(got), test.want)
			}
		})
	}
}

// The escape format and invalid hex digits are errors; they must not yield a wrong or partial
// payload.
func TestByteaMustBeHex(t *testing.T) {
	columns := nativeColumns()
	columns[colPayload].oid = 17
	for _, payload := range []string{"", "abc", `\x0`, `\x0g`, `\\`, `\`} {
		d := described(t, columns, 0)
		_, err := d.Decode(encodeInsert(1, set(nativeText(), colPayload, text(payload))))
		if !errors.Is(err, errHex) || d.Event().Payload != nil {
			t.Errorf("%q: %v, payload %q", payload, err, d.Event().Payload)
		}
	}
}

func TestParseInteger(t *testing.T) {
	for text, want := range map[string]int64{"0": 0, "-0": 0, "7": 7, "-7": -7, "9223372036854775807": math.MaxInt64,
		"-9223372036854775808": math.MinInt64, "0000000000000000000000001": 1} {
		if got, err := parseInteger([]byte(text)); err != nil || got != want {
			t.Errorf("%s: %d, %v", text, got, err)
		}
	}
	for _, text := range []string{"-9223372036854775809", "18446744073709551616", "9223372036854775808", "1 ", "+1", "--1", "1.0"} {
		if got, err := parseInteger([]byte(text)); err == nil {
			t.Errorf("%s: %d", text, got)
		}
	}
}

// Trailing bytes are rejected, and truncation at any offset is an error that names the message
// type.
func TestTruncatedAndTrailingBytes(t *testing.T) {
	for _, msg := range examples() {
		kind := Kind(msg[0])
		for n := 1; n < len(msg); n++ {
			d := described(t, nativeColumns(), 0)
			if _, err := d.Decode(clone(msg[:n])); err == nil || !strings.Contains(err.Error(), kind.String()) {
				t.Errorf("%s cut to %d bytes: %v", kind, n, err)
			}
			if d.Event() != nil || d.Truncated() {
				t.Errorf("%s cut to %d bytes has a result", kind, n)
			}
		}

		d := described(t, nativeColumns(), 0)
		if _, err := d.Decode(append(clone(msg), 0)); err == nil {
			t.Errorf("%s with a byte too many is accepted", kind)
		}
		if _, err := d.Decode(clone(msg)); err != nil {
			t.Errorf("%s: %v", kind, err)
		}
	}
}

// examples returns a valid message of each decoded kind, for relation 1.
func examples() [][]byte {
	begin := append([]byte{'B'}, make([]byte, 20)...)
	commit := append([]byte{'C'}, make([]byte, 25)...)
	truncate := []byte{'T', 0, 0, 0, 2, 0, 0, 0, 0, 9, 0, 0, 0, 1}
	origin := append(append([]byte{'O'}, make([]byte, 8)...), "node\x00"...)
	message := append(append([]byte{'M', 1}, make([]byte, 8)...), "prefix\x00\x00\x00\x00\x02ab"...)
	return [][]byte{begin, commit, truncate, origin, message, encodeType(20000, "public", "mood"),
		encodeRelation(1, "public", "outbox", nativeColumns()), encodeInsert(1, nativeText())}
}

func TestMalformed(t *testing.T) {
	for name, msg := range map[string][]byte{
		"nothing":                         {},
		"stream start":                    {'S', 0, 0, 0, 1, 1},
		"insert into an unknown relation": encodeInsert(7, nativeText()),
		"insert of relation 0":            encodeInsert(0, nativeText()),
		"relation 0":                      encodeRelation(0, "public", "outbox", nativeColumns()),
		"too few columns":                 encodeInsert(1, nativeText()[:10]),
		"too many columns":                encodeInsert(1, append(nativeText(), null())),
		"old tuple":                       append([]byte{'I', 0, 0, 0, 1, 'K'}, encodeInsert(1, nativeText())[6:]...),
		"form of a column":                encodeInsert(1, set(nativeText(), colPayload, field{form: 'x'})),
		"binary tuple":                    encodeInsert(1, set(nativeText(), colPayload, field{form: 'b'})),
		"length of a column": append(append([]byte{'I', 0, 0, 0, 1, 'N', 0, 11, 't'}, binary.BigEndian.AppendUint32(nil, math.MaxUint32)...),
			"42"...),
		"number of relations": {'T', 0xff, 0xff, 0xff, 0xff, 0, 0, 0, 0, 1},
	} {
		d := described(t, nativeColumns(), 0)
		_, err := d.Decode(msg)
		var row *RowError
		var shape *ShapeError
		if err == nil || errors.As(err, &row) || errors.As(err, &shape) {
			t.Errorf("%s: %v is not a malformed stream", name, err)
		}
		if d.Event() != nil {
			t.Errorf("%s: there is an event", name)
		}
	}
}

// Updates and deletes are not parsed, and they clear the previous event.
func TestUpdatesAndDeletesAreSkipped(t *testing.T) {
	d := described(t, nativeColumns(), 0)
	if _, err := d.Decode(encodeInsert(1, nativeText())); err != nil || d.Event() == nil {
		t.Fatal(err)
	}

	for _, kind := range []Kind{kindUpdate, kindDelete} {
		got, err := d.Decode([]byte{byte(kind)})
		if got != kind || err != nil || d.Event() != nil {
			t.Errorf("%s: %s, %v, %v", kind, got, err, d.Event())
		}
	}
}
