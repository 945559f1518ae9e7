package router

import (
	"math/bits"
	"time"
	"unsafe"

	"walrelay/internal/textscan"
	"walrelay/outbox"
	"walrelay/outbox/identity"
)

// A reused record keeps only small buffers. Otherwise each pooled record would retain the memory of
// the largest event that it ever held.
const (
	minBuffer        = 512      // bytes
	maxPooledBuffer  = 64 << 10 // bytes
	maxPooledHeaders = 128      // headers; 40 bytes each
	maxHeaders       = 1000     // entries in the headers column; each costs far more memory than its JSON
	maxTimeLength    = len("-292277022399-01-01T00:00:00.000000000Z")
	positionLength   = len("00000000/0000000000000000/00000000")
	eventIDLength    = len("00000000-0000-0000-0000-000000000000")
	fixedHeaders     = 6
)

// Header is a record header. A nil value is null, which differs from an empty value.
type Header struct {
	Key   string
	Value []byte
}

// Record is a Kafka record. Its key, value and headers, including the header key strings, share one
// buffer that the next Route or Reset overwrites; copy them to keep them longer. The zero Record is
// ready to use.
type Record struct {
	Topic   string
	Key     []byte // nil: no key
	Value   []byte // nil: tombstone
	Headers []Header

	Partition int32     // valid if Placed; otherwise the key determines the partition
	Placed    bool      // the row specifies its partition
	Timestamp time.Time // zero: the time of publishing

	// Copied from the event to select a schema. They are not sent to Kafka.
	EventType, AggregateType []byte

	buf []byte
}

// Reset empties the record and releases buffers larger than 64 KiB. Call it before returning a
// record to a pool, to bound the pool's memory.
func (rec *Record) Reset() {
	buf := rec.buf[:0]
	headers := rec.Headers
	if cap(buf) > maxPooledBuffer {
		buf = nil
	}

	clear(headers) // old headers would keep a released buffer alive
	headers = headers[:0]
	if cap(headers) > maxPooledHeaders {
		headers = nil
	}
	*rec = Record{Headers: headers, buf: buf}
}

// Footprint returns the size in bytes of the buffers that the record owns.
func (rec *Record) Footprint() int {
	return cap(rec.buf) + cap(rec.Headers)*int(unsafe.Sizeof(Header{}))
}

// reserve sizes the buffer for the native record of ev, so that appends rarely reallocate. A
// decoded JSON string is never longer than its source.
func (rec *Record) reserve(ev *outbox.Event) {
	need := len(ev.IDText) + len(ev.PartitionKey) + len(ev.Payload) + len(ev.Headers) +
		2*len(ev.AggregateType) + len(ev.AggregateID) + 2*len(ev.EventType) +
		eventIDLength + maxTimeLength + positionLength
	for i := range ev.Columns {
		need += len(ev.Columns[i].Text)
	}

	if need <= cap(rec.buf) {
		return
	}

	size := need
	if need <= maxPooledBuffer {
		// Round up by at most an eighth, so that the buffer also fits similar events.
		step := max(minBuffer/4, 1<<bits.Len(uint(need-1))/16)
		size = max(minBuffer, (need+step-1)/step*step)
	}
	rec.buf = make([]byte, 0, size)
}

// addFixedHeaders adds the standard headers of the native format and sets the key.
func (rec *Record) addFixedHeaders(ev *outbox.Event) {
	if rec.Headers == nil {
		rec.Headers = make([]Header, 0, fixedHeaders+2)
	}

	start := len(rec.buf)
	if ev.IDText != nil {
		rec.buf = append(rec.buf, ev.IDText...)
	} else {
		rec.buf = ev.ID.Append(rec.buf)
	}

	rec.add(identity.NativeIDHeader, rec.since(start))
	rec.addUnlessNull("event_type", rec.copied(ev.EventType))
	rec.addUnlessNull("aggregate_type", rec.copied(ev.AggregateType))
	rec.Key = rec.copied(ev.AggregateID)
	rec.addUnlessNull("aggregate_id", rec.Key)

	if ev.PartitionKey != nil {
		rec.Key = rec.copied(ev.PartitionKey)
	}

	if !ev.CreatedAt.IsZero() {
		start = len(rec.buf)
		rec.buf = appendInstant(rec.buf, ev.CreatedAt)
		rec.add("created_at", rec.since(start))
	}

	if ev.Position.Timeline != 0 {
		start = len(rec.buf)
		rec.buf = ev.Position.Append(rec.buf)
		rec.add(identity.PositionHeader, rec.since(start))
	}
}

func (rec *Record) add(key string, value []byte) {
	rec.Headers = append(rec.Headers, Header{key, value})
}

func (rec *Record) addUnlessNull(key string, value []byte) {
	if value != nil {
		rec.add(key, value)
	}
}

// Frame prepends prefix to the value.
func (rec *Record) Frame(prefix []byte) {
	start := len(rec.buf)
	rec.buf = append(append(rec.buf, prefix...), rec.Value...)
	rec.Value = rec.since(start)
}

// copied copies b into the record's buffer, preserving the difference between nil and empty.
func (rec *Record) copied(b []byte) []byte {
	if b == nil {
		return nil
	}
	start := len(rec.buf)
	rec.buf = append(rec.buf, b...)
	return rec.since(start)
}

// since returns the buffer from start onward, capped so that appending to it cannot overwrite later
// data.
func (rec *Record) since(start int) []byte {
	return rec.buf[start:len(rec.buf):len(rec.buf)]
}

// bytesOf returns the bytes of s without copying. They must not be modified.
func bytesOf(s string) []byte { return unsafe.Slice(unsafe.StringData(s), len(s)) }

// sinceString is like since, but returns a string that aliases the buffer.
func (rec *Record) sinceString(start int) string {
	b := rec.since(start)
	return unsafe.String(unsafe.SliceData(b), len(b))
}

// headersParser parses the headers column.
type headersParser struct{ textscan.Reader }

// syntaxError reports only the offset, because headers may contain secrets.
func (p *headersParser) syntaxError() error {
	return unroutable("headers column is not valid JSON at byte %d", p.At)
}

// end checks that only white space remains.
func (p *headersParser) end() error {
	p.SkipSpace()
	if p.At < len(p.Text) {
		return p.syntaxError()
	}
	return nil
}

// readHeaders adds a header for each field of the JSON object in text, in order and including
// duplicates. Strings are unescaped, with U+FFFD for a lone surrogate; null becomes a null value;
// other values keep their JSON text.
//
// SQL NULL, an empty string, JSON null and [] mean no headers. Any other non-object, invalid JSON,
// or more than maxHeaders fields yield an *Unroutable.
func (rec *Record) readHeaders(text []byte) error {
	if len(text) == 0 {
		return nil
	}

	o := headersParser{textscan.Reader{Text: text}}
	o.SkipSpace()
	if o.TakeLiteral("null") {
		return o.end()
	}

	if empty := o; empty.Take('[') { // PHP and Lua encode an empty map as []
		empty.SkipSpace()
		if empty.Take(']') {
			return empty.end()
		}
	}

	if !o.Take('{') {
		return unroutable(`headers column is not a JSON object: use an object such as {"traceparent": "…"}, or NULL`)
	}

	for entries := 1; ; entries++ {
		switch more, ok := o.NextItem(entries == 1, '}'); {
		case !ok:
			return o.syntaxError()
		case !more:
			return o.end()
		case entries > maxHeaders:
			return unroutable("headers column has more than %d entries", maxHeaders)
		}

		if err := rec.readEntry(&o); err != nil {
			return err
		}
	}
}

// readEntry adds the header of one `"key": value`.
func (rec *Record) readEntry(o *headersParser) error {
	start := len(rec.buf)
	var ok bool
	rec.buf, ok = o.AppendString(rec.buf)
	if !ok || !o.TakeColon() {
		return o.syntaxError()
	}

	key := rec.sinceString(start)
	if o.Next() == '"' {
		start = len(rec.buf)
		rec.buf, ok = o.AppendString(rec.buf)
		if !ok {
			return o.syntaxError()
		}
		rec.add(key, rec.since(start))
		return nil
	}

	if o.TakeLiteral("null") {
		rec.add(key, nil)
		return nil
	}

	raw := o.At
	if !o.SkipValue(2) { // the enclosing object is level 1
		return o.syntaxError()
	}

	rec.add(key, rec.copied(o.Text[raw:o.At]))
	return nil
}

// appendInstant appends at in RFC 3339 format, in UTC, without trailing fractional zeros.
func appendInstant(dst []byte, at time.Time) []byte {
	return at.UTC().AppendFormat(dst, time.RFC3339Nano)
}
