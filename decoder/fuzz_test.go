package decoder

import (
	"bytes"
	"encoding/binary"
	"errors"
	"testing"

	"walrelay/outbox"
)

// The fuzz targets check that, for any input, the decoder does not panic, returns the message's
// kind, yields no result for a malformed message, bounds the event's slices, and still decodes the
// next valid message.

// seedLimit excludes the recorded 100 kB rows from the corpus: mutating their padding finds
// nothing.
const seedLimit = 4 << 10

// fuzzDecoders returns decoders for the native table, the recorded "types" table and a low row
// limit.
func fuzzDecoders() []*Decoder {
	types := outbox.Columns{ID: "id", EventID: "u", AggregateType: "t", AggregateID: "u", EventType: "t", Payload: "b",
		Headers: "j", Topic: "n", PartitionKey: "id", CreatedAt: "ts", PublishedAt: "ts"}
	return []*Decoder{
		newDecoder(0),
		New(outbox.Table{Schema: "public", Name: "types"}, types, 0),
		newDecoder(200),
	}
}

// prime describes the outbox to d as relation 1, with a wide range of supported column types.
func prime(tb testing.TB, d *Decoder) {
	tb.Helper()
	// An earlier input may have redefined the type as a domain.
	if _, err := d.Decode(encodeType(20000, "public", "mood")); err != nil {
		tb.Fatal(err)
	}

	var columns []column
	for r, oid := range [colCount]uint32{20, 2950, 25, 2950, 20000, 17, 3802, 1043, 20, 1184, 1114} {
		columns = append(columns, column{d.columns[r], oid})
	}
	if d.table.Name == "types" { // some of its columns are mapped to several fields
		columns = []column{{"id", 23}, {"t", 25}, {"j", 3802}, {"b", 17}, {"u", 2950}, {"ts", 1184}, {"n", 25}, {"big", 25}}
	}
	if _, err := d.Decode(encodeRelation(1, d.table.Schema, d.table.Name, columns)); err != nil {
		tb.Fatal(err)
	}
}

// asRelation1 returns a copy of msg in which an insert refers to relation 1.
func asRelation1(msg []byte) []byte {
	msg = clone(msg)
	if len(msg) >= 5 && msg[0] == 'I' {
		binary.BigEndian.PutUint32(msg[1:], 1)
	}
	return msg
}

func fuzzKind(f *testing.F, kind Kind) {
	for _, msg := range examples() {
		if msg[0] == byte(kind) {
			f.Add(msg)
		}
	}

	for _, rec := range recordings(f) {
		messages(rec.stream, func(msg []byte) {
			if msg[0] == byte(kind) && len(msg) <= seedLimit {
				f.Add(asRelation1(msg))
			}
		})
	}

	f.Fuzz(func(t *testing.T, msg []byte) {
		for _, d := range fuzzDecoders() {
			prime(t, d)
			msg := clone(msg)
			if len(msg) == 0 {
				msg = []byte{0}
			}
			msg[0] = byte(kind)
			checkDecode(t, d, msg)
			prime(t, d)
			checkValidRow(t, d)
		}
	})
}

// checkDecode decodes an arbitrary message and checks the invariants of the results.
func checkDecode(t *testing.T, d *Decoder, msg []byte) {
	t.Helper()
	size := len(msg)
	got, err := d.Decode(msg)
	var row *RowError
	if size > 0 && got != Kind(msg[0]) && got != 0 || got == 0 && err == nil {
		t.Fatalf("%q: %s, %v", msg, got, err)
	}
	if err != nil && err.Error() == "" {
		t.Fatal("empty error message")
	}

	ev := d.Event()
	if valid := err == nil || errors.As(err, &row); ev != nil && (got != KindInsert || !valid) || row != nil && ev == nil {
		t.Fatalf("%q: %s, %v, event %v", msg, got, err, ev)
	}
	if d.Truncated() && (got != KindTruncate || err != nil) {
		t.Fatalf("%q: truncated, %v", msg, err)
	}
	if ev != nil {
		if ev.Size != size {
			t.Fatalf("size %d of %d bytes", ev.Size, size)
		}
		for _, b := range [][]byte{ev.AggregateType, ev.AggregateID, ev.EventType, ev.PartitionKey, ev.Topic, ev.Payload, ev.Headers} {
			if len(b) > size && len(b) > 36 || cap(b) > 36 && cap(b) != len(b) {
				t.Fatalf("a column of %d (%d) bytes in %d", len(b), cap(b), size)
			}
		}
		describeEvent(ev)
	}
	scribble(msg)
}

// checkValidRow checks that d still decodes a valid row.
func checkValidRow(t *testing.T, d *Decoder) {
	t.Helper()
	if d.table.Name == "types" {
		return
	}

	id := text(exampleUUID)
	row := []field{text("42"), id, text("order"), id, text("created"), text(`\x00ff`), text("{}"), text("t"),
		text("7"), null(), null()}
	if _, err := d.Decode(encodeInsert(1, row)); err != nil {
		t.Fatal(err)
	}

	ev := d.Event()
	if ev == nil || ev.RowID != 42 || ev.ID.String() != exampleUUID || string(ev.AggregateID) != exampleUUID || string(ev.PartitionKey) != "7" ||
		!bytes.Equal(ev.Payload, []byte{0, 0xff}) || string(ev.Headers) != "{}" || ev.Published {
		t.Fatalf("a valid row decoded as %v", ev)
	}
}

func FuzzBegin(f *testing.F)    { fuzzKind(f, KindBegin) }
func FuzzCommit(f *testing.F)   { fuzzKind(f, KindCommit) }
func FuzzRelation(f *testing.F) { fuzzKind(f, KindRelation) }
func FuzzInsert(f *testing.F)   { fuzzKind(f, KindInsert) }
func FuzzTruncate(f *testing.F) { fuzzKind(f, KindTruncate) }
func FuzzMessage(f *testing.F)  { fuzzKind(f, KindMessage) }
func FuzzOrigin(f *testing.F)   { fuzzKind(f, kindOrigin) }
func FuzzType(f *testing.F)     { fuzzKind(f, kindType) }

// FuzzStream decodes whole streams, so that mutated relations affect the rows that follow.
func FuzzStream(f *testing.F) {
	for _, rec := range recordings(f) {
		if len(rec.stream) <= seedLimit {
			f.Add(rec.stream)
		}
	}
	f.Fuzz(func(t *testing.T, stream []byte) {
		for _, d := range fuzzDecoders() {
			messages(clone(stream), func(msg []byte) { checkDecode(t, d, msg) })
			prime(t, d)
			checkValidRow(t, d)
		}
	})
}

// FuzzDecodeLarge checks that DecodeLarge agrees with Decode.
func FuzzDecodeLarge(f *testing.F) {
	for _, msg := range examples() {
		f.Add(msg)
	}

	f.Add(largeRow(string(make([]byte, 2*keepLimit))))
	for _, rec := range recordings(f) {
		messages(rec.stream, func(msg []byte) {
			if len(msg) <= seedLimit {
				f.Add(asRelation1(msg))
			}
		})
	}

	f.Fuzz(func(t *testing.T, msg []byte) {
		if len(msg) == 0 {
			return
		}

		whole := newDecoder(1)
		streamed := newDecoder(1)
		for _, d := range []*Decoder{whole, streamed} {
			prime(t, d)
			if _, err := d.Decode(encodeRelation(2, "public", "other", nil)); err != nil {
				t.Fatal(err)
			}
		}

		compareLarge(t, whole, streamed, msg)
		prime(t, streamed)
		streamed.rowLimit = 0
		checkValidRow(t, streamed)
	})
}
