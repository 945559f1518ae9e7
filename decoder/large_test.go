package decoder

import (
	"bufio"
	"bytes"
	"errors"
	"io"
	"runtime"
	"strings"
	"testing"
	"testing/iotest"

	"walrelay/outbox"
)

// largeFirst returns a table whose payload precedes the ids.
func largeFirst() []column {
	return []column{{"payload", 3802}, {"headers", 3802}, {"aggregate_type", 25}, {"event_type", 25}, {"id", 20}, {"event_id", 2950},
		{"aggregate_id", 25}}
}

func largeRow(payload string) []byte {
	return encodeInsert(1, []field{text(payload), text(`{"h": "1"}`), text("order"), text("created"), text("42"), text(exampleUUID), text("o-42")})
}

// readers returns readers of b with different buffering.
func readers(b []byte) map[string]io.Reader {
	return map[string]io.Reader{
		"plain":    bytes.NewReader(b),
		"buffered": bufio.NewReaderSize(bytes.NewReader(b), 64),
		"one byte": iotest.OneByteReader(bytes.NewReader(b)),
	}
}

func TestDecodeLargeKeepsTheIDs(t *testing.T) {
	msg := largeRow(strings.Repeat("x", 200_000))
	for name, r := range readers(append(clone(msg), "next"...)) {
		d := described(t, largeFirst(), 1000)
		kind, err := d.DecodeLarge(r, len(msg))
		if kind != KindInsert || err != nil {
			t.Fatalf("%s: %s, %v", name, kind, err)
		}

		ev := d.Event()
		if ev.RowID != 42 || ev.ID.String() != exampleUUID || string(ev.AggregateType) != "order" || string(ev.AggregateID) != "o-42" ||
			string(ev.EventType) != "created" || ev.Payload != nil || ev.Headers != nil || ev.Size != len(msg) {
			t.Errorf("%s: %s", name, describeEvent(ev))
		}
		if rest, _ := io.ReadAll(r); string(rest) != "next" {
			t.Errorf("%s: %q is left", name, rest)
		}
	}
}

// DecodeLarge consumes exactly one message, whether or not it is valid.
func TestDecodeLargeConsumesTheMessage(t *testing.T) {
	whole := largeRow(strings.Repeat("x", 10_000))
	relation := encodeRelation(1, "public", "outbox", nativeColumns())
	for _, test := range []struct {
		name string
		msg  []byte
		want string // part of the error
	}{
		{"row", whole, ""},
		{"row cut in the payload", whole[:5000], "a column is truncated"},
		{"row cut in a length", whole[:insertHeader+3], "length of a column is truncated"},
		{"row cut after the payload", largeRow("x")[:insertHeader+6], "columns are missing"},
		{"row cut in the header", whole[:5], "header is truncated"},
		{"row with trailing bytes", append(clone(whole), "surplus"...), trailingBytes},
		{"row with an unknown format", bytes.Replace(whole, []byte("t\x00\x00\x00\x05order"), []byte("?\x00\x00\x00\x05order"), 1), "unknown column format"},
		{"row of an unknown relation", encodeInsert(9, nativeText()), "has not been described"},
		{"row with other columns", encodeInsert(1, nativeText()), "got 11 columns, but the relation has 7"},
		{"row of another relation", encodeInsert(2, nativeText()), ""},
		{"update", append([]byte{'U'}, whole...), ""},
		{"delete", append([]byte{'D'}, whole...), ""},
		{"message", append([]byte{'M'}, whole...), ""},
		{"begin", append([]byte{'B'}, whole...), trailingBytes},
		{"begin of 2 MiB", append([]byte{'B'}, make([]byte, 2<<20)...), "exceed the limit"},
		{"relation", relation, ""},
		{"relation cut", relation[:40], "decode relation at byte 40: the message is truncated"},
		{"relation of 2 MiB", append(clone(relation), make([]byte, 2<<20)...), "exceed the limit"},
		{"unknown", append([]byte{'S'}, whole...), "unknown message"},
		{"truncate", []byte{'T', 0, 0, 0, 1, 0, 0, 0, 0, 1}, ""},
	} {
		for name, r := range readers(append(clone(test.msg), "next"...)) {
			if name == "one byte" && len(test.msg) > metadataLimit {
				continue // too slow: it would take millions of reads
			}

			d := described(t, largeFirst(), 10)
			if _, err := d.Decode(encodeRelation(2, "public", "other", nativeColumns())); err != nil {
				t.Fatal(err)
			}

			_, err := d.DecodeLarge(r, len(test.msg))
			if (err == nil) != (test.want == "") || err != nil && !strings.Contains(err.Error(), test.want) {
				t.Errorf("%s, %s: %v, want %q", test.name, name, err, test.want)
			}
			if rest, _ := io.ReadAll(r); string(rest) != "next" {
				t.Errorf("%s, %s: %d bytes are left", test.name, name, len(rest))
			}
			if _, err := d.Decode(clone(relation)); err != nil {
				t.Errorf("%s, %s: next message: %v", test.name, name, err)
			}
		}
	}
}

// A read error at any offset is returned, and there is no event.
func TestDecodeLargeReaderFails(t *testing.T) {
	broken := errors.New("broken")
	msg := largeRow(strings.Repeat("x", 100))
	for n := range msg {
		for name, r := range readers(msg[:n]) {
			d := described(t, largeFirst(), 10)
			if _, err := d.DecodeLarge(io.MultiReader(r, iotest.ErrReader(broken)), len(msg)); !errors.Is(err, broken) {
				t.Errorf("%s, broken at %d: %v", name, n, err)
			}
			if d.Event() != nil {
				t.Errorf("%s, broken at %d: there is an event", name, n)
			}
		}
		for name, r := range readers(msg[:n]) {
			d := described(t, largeFirst(), 10)
			if _, err := d.DecodeLarge(r, len(msg)); !errors.Is(err, io.ErrUnexpectedEOF) {
				t.Errorf("%s, ends at %d: %v", name, n, err)
			}
		}
	}

	if _, err := described(t, largeFirst(), 10).DecodeLarge(strings.NewReader("x"), 0); err == nil {
		t.Error("an empty message was accepted")
	}
}

// An over-long text column decodes as nil, but an over-long id or timestamp is an error.
func TestDecodeLargeLongColumns(t *testing.T) {
	long := strings.Repeat("1", keepLimit+1)
	d := described(t, nativeColumns(), 1000)
	msg := encodeInsert(1, set(set(nativeText(), colAggregateID, text(long)), colPartitionKey, text(long[:keepLimit])))
	if _, err := d.DecodeLarge(bytes.NewReader(msg), len(msg)); err != nil {
		t.Fatal(err)
	}
	if ev := d.Event(); ev.AggregateID != nil || len(ev.PartitionKey) != keepLimit || ev.RowID != 42 {
		t.Errorf("%s", describeEvent(ev))
	}

	for _, r := range []mapping{colID, colEventID, colCreatedAt} {
		msg := encodeInsert(1, set(nativeText(), r, text(long)))
		_, err := d.DecodeLarge(bytes.NewReader(msg), len(msg))
		var row *RowError
		if !errors.As(err, &row) || !errors.Is(err, errTooLong) || d.Event() == nil {
			t.Errorf("long %s: %v", d.columns[r], err)
		}
	}
}

// generatedRow is a reader that yields head, body arbitrary bytes and tail without storing the
// body.
type generatedRow struct {
	head, tail []byte
	body       int
}

func (r *generatedRow) Read(b []byte) (int, error) {
	switch {
	case len(r.head) > 0:
		n := copy(b, r.head)
		r.head = r.head[n:]
		return n, nil
	case r.body > 0:
		n := min(len(b), r.body)
		r.body -= n
		return n, nil
	case len(r.tail) > 0:
		n := copy(b, r.tail)
		r.tail = r.tail[n:]
		return n, nil
	}
	return 0, io.EOF
}

// A 400 MB row is decoded in constant memory.
func TestDecodeLargeMemory(t *testing.T) {
	const body = 400 << 20
	row := largeRow("")
	head := clone(row[:insertHeader+5])
	tail := row[insertHeader+5:]
	copy(head[insertHeader+1:], []byte{body >> 24, body >> 16 & 0xff, body >> 8 & 0xff, body & 0xff})
	n := len(row) + body
	d := described(t, largeFirst(), 1000)
	var before, after runtime.MemStats
	runtime.ReadMemStats(&before)
	if _, err := d.DecodeLarge(&generatedRow{head, tail, body}, n); err != nil {
		t.Fatal(err)
	}

	runtime.ReadMemStats(&after)
	if got := after.TotalAlloc - before.TotalAlloc; got > 64<<10 {
		t.Errorf("%d bytes were allocated", got)
	}
	if ev := d.Event(); ev.RowID != 42 || string(ev.AggregateID) != "o-42" || ev.Size != n {
		t.Errorf("%s", describeEvent(ev))
	}
}

// DecodeLarge agrees with Decode on every recorded message.
func TestDecodeLargeRecordings(t *testing.T) {
	for _, rec := range recordings(t) {
		table := outbox.Table{Schema: "public", Name: "outbox"}
		whole := New(table, defaultColumns(), 100)
		streamed := New(table, defaultColumns(), 100)
		messages(rec.stream, func(msg []byte) {
			compareLarge(t, whole, streamed, msg)
		})
	}
}

// compareLarge requires the same result from Decode and DecodeLarge. It exempts logical messages,
// which DecodeLarge does not parse, and rows within the row limit.
func compareLarge(t *testing.T, whole, streamed *Decoder, msg []byte) {
	t.Helper()
	r := bytes.NewReader(append(clone(msg), "next"...))
	gotKind, gotErr := streamed.DecodeLarge(r, len(msg))
	if rest, _ := io.ReadAll(r); string(rest) != "next" {
		t.Fatalf("%q: %d bytes are left", msg, len(rest))
	}

	wantKind, wantErr := whole.Decode(clone(msg))
	if gotKind != wantKind {
		t.Fatalf("%q: %s, want %s", msg, gotKind, wantKind)
	}
	if wantKind == KindMessage {
		return
	}
	if wantKind == KindInsert && len(msg) <= whole.rowLimit {
		return
	}
	if got, want := describe(streamed, gotKind, gotErr), describe(whole, wantKind, wantErr); got != want {
		t.Fatalf("%q:\n got %s\nwant %s", msg, got, want)
	}
}
