package decoder

import (
	"bytes"
	"encoding/binary"
	"encoding/hex"
	"math"
	"strconv"
	"time"

	"walrelay/internal/textscan"
	"walrelay/outbox"
)

// The methods below decode one mapped column of the current row. On failure they record the row's
// first error and return the zero value.

func (d *Decoder) failed(column string, err error) {
	if d.rowErr == nil {
		d.rowErr = err
		d.errColumn = column
	}
}

// value returns the raw value of a field. ok is false if it is unmapped, NULL or invalid.
func (d *Decoder) value(r mapping) (f field, t pgType, ok bool) {
	at := &d.relation.mapped[r]
	if at.slot < 0 {
		return field{}, 0, false
	}

	f = d.row[at.slot]
	t = at.typ
	if at.path != nil && (f.form == formText || f.form == formBinary) {
		f, t = d.jsonField(at, f, r == colPayload || r == colHeaders)
		if f.form == formNull {
			return field{}, 0, false // a missing JSON field is not an error
		}
	}

	switch f.form {
	case formText, formBinary:
		return f, t, true
	case formDropped:
		d.unread(r)
		return f, t, true
	case formNull:
		if !d.nullable(r) {
			d.failed(d.columns[r], errNull)
		}
	default:
		d.failed(d.columns[r], errUnsent)
	}

	return field{}, 0, false
}

// unread records that a field has a value which the event lacks.
func (d *Decoder) unread(r mapping) {
	switch r {
	case colPartitionKey, colAggregateID:
		d.event.KeyUnread = true
	case colTopic, colAggregateType, colEventType:
		d.event.TopicUnread = true
	}
}

// text returns a value as text, or nil if it is NULL or was discarded from an oversized row.
func (d *Decoder) text(r mapping) []byte {
	f, t, _ := d.value(r)
	if f.form == formBinary {
		return d.print(t, f.data, nil)
	}
	return f.data
}

// present reports whether a field is mapped and not NULL.
func (d *Decoder) present(r mapping) bool {
	_, _, ok := d.value(r)
	return ok
}

// key returns a key column in text format, using buf to convert a binary value, so that the record
// key is the same in both formats.
func (d *Decoder) key(r mapping, buf *[36]byte) []byte {
	f, t, _ := d.value(r)
	if f.form != formBinary {
		return f.data
	}

	text := d.print(t, f.data, buf[:0])
	if text == nil {
		d.failed(d.columns[r], errWidth)
	}
	return text
}

// partitionKey is like key, but returns a bytea byte for byte. It decodes a copy, because other
// fields may refer to the text of the same column.
func (d *Decoder) partitionKey() []byte {
	if at := &d.relation.mapped[colPartitionKey]; at.typ != typeBytea || at.path != nil {
		return d.key(colPartitionKey, &d.texts[1])
	}

	f, _, _ := d.value(colPartitionKey)
	if f.form != formText {
		return f.data
	}

	d.keyBytes = append(d.keyBytes[:0], f.data...)
	key, err := unhex(d.keyBytes)
	if err != nil {
		d.failed(d.columns[colPartitionKey], err)
	}

	return key
}

// print converts a binary uuid or integer to text, appending to dst, and returns nil if its length
// is wrong. Other types are returned unchanged.
func (d *Decoder) print(t pgType, data, dst []byte) []byte {
	switch t {
	case typeUUID:
		if len(data) != len(outbox.EventID{}) {
			return nil
		}
		return outbox.EventID(data).Append(dst)
	case typeInt2, typeInt4, typeInt8:
		v, err := binaryInteger(data, t)
		if err != nil {
			return nil
		}
		return strconv.AppendInt(dst, v, 10)
	}
	return data
}

func (d *Decoder) integer(r mapping) int64 {
	f, t, ok := d.value(r)
	if !ok {
		return 0
	}

	var v int64
	var err error
	switch f.form {
	case formText:
		v, err = parseInteger(f.data)
	case formBinary:
		v, err = binaryInteger(f.data, t)
	default:
		err = errTooLong
	}
	if err != nil {
		d.failed(d.columns[r], err)
	}

	return v
}

func (d *Decoder) uuid(r mapping) outbox.EventID {
	f, t, ok := d.value(r)
	if !ok {
		return outbox.EventID{}
	}

	var id outbox.EventID
	var err error
	switch {
	case f.form == formDropped:
		err = errTooLong
	case f.form == formBinary && t == typeUUID:
		if len(f.data) != len(id) {
			err = errWidth
			break
		}
		id = outbox.EventID(f.data)
	default:
		id, ok = outbox.ParseEventID(f.data)
		if !ok {
			err = errUUID
		}
	}
	if err != nil {
		d.failed(d.columns[r], err)
	}

	return id
}

func (d *Decoder) timestamp(r mapping) time.Time {
	f, t, ok := d.value(r)
	if !ok {
		return time.Time{}
	}

	var at time.Time
	var err error
	switch f.form {
	case formText:
		zone := d.zone
		if t == typeTimestamptz {
			zone = nil
		}
		at, err = parseTimestamp(f.data, zone)
	case formBinary:
		at, err = binaryTimestamp(f.data)
		if t == typeTimestamp && !at.IsZero() {
			at = inZone(at, d.zone)
		}
	default:
		err = errTooLong
	}
	if err != nil {
		d.failed(d.columns[r], err)
	}

	return at
}

// document returns a payload or headers value unchanged: JSON as text, and bytea as raw bytes.
func (d *Decoder) document(r mapping) []byte {
	f, _, ok := d.value(r)
	if at := &d.relation.mapped[r]; ok && at.path == nil {
		return d.bytes(at, f)
	}
	return f.data
}

// jsonField extracts the value at a JSON path. A string is unescaped unless raw is set. If the column
// is not valid JSON, the value counts as dropped.
func (d *Decoder) jsonField(at *columnRef, f field, raw bool) (field, pgType) {
	text := d.bytes(at, f)
	if text == nil {
		return field{form: formNull}, typeText
	}
	if cap(d.jsonBuf)-len(d.jsonBuf) < len(text) { // no copy: earlier values still point into the old buffer
		d.jsonBuf = make([]byte, 0, 2*len(text))
	}

	value, quoted, ok := textscan.Member(text, at.path, d.jsonBuf)
	switch {
	case !ok:
		d.failed(at.name, errJSON)
		return field{form: formDropped}, typeText
	case value == nil:
		return field{form: formNull}, typeText
	case !quoted:
		return field{form: formText, data: value}, typeJSON
	case raw:
		return field{form: formText, data: textscan.Raw(text, at.path)}, typeJSON
	}

	d.jsonBuf = d.jsonBuf[:len(d.jsonBuf)+len(value)]
	return field{form: formText, data: value}, typeText
}

// bytes returns a column's content. It strips the version byte of binary jsonb and decodes hex
// bytea in place, updating d.row so that this happens only once.
func (d *Decoder) bytes(at *columnRef, f field) []byte {
	switch {
	case at.typ == typeJSONB && f.form == formBinary:
		if len(f.data) == 0 || f.data[0] != 1 { // jsonb_send puts a version in front of the text
			d.failed(at.name, errJSONB)
			return nil
		}
		return f.data[1:]
	case at.typ == typeBytea && f.form == formText:
		b, err := unhex(f.data)
		if err != nil {
			d.failed(at.name, err)
			return nil
		}
		d.row[at.slot] = field{form: formBinary, data: b}
		return b
	}
	return f.data
}

// printed returns a value in PostgreSQL's text format.
func (d *Decoder) printed(at *columnRef, f field) []byte {
	if f.form != formBinary {
		return f.data
	}
	if at.typ == typeBytea {
		return appendHex(nil, f.data)
	}
	return d.print(at.typ, f.data, nil)
}

// unhex decodes the bytea hex format in place.
func unhex(text []byte) ([]byte, error) {
	if len(text) < 2 || text[0] != '\\' || text[1] != 'x' {
		return nil, errHex
	}

	digits := text[2:]
	n, err := hex.Decode(digits, digits)
	if err != nil {
		return nil, errHex
	}
	return digits[:n:n], nil
}

func binaryInteger(b []byte, t pgType) (int64, error) {
	switch {
	case t == typeInt8 && len(b) == 8:
		return int64(binary.BigEndian.Uint64(b)), nil
	case t == typeInt4 && len(b) == 4:
		return int64(int32(binary.BigEndian.Uint32(b))), nil
	case t == typeInt2 && len(b) == 2:
		return int64(int16(binary.BigEndian.Uint16(b))), nil
	}
	return 0, errWidth
}

// parseInteger reads PostgreSQL's text format, which has no plus sign, without allocating.
func parseInteger(text []byte) (int64, error) {
	v, err := strconv.ParseInt(string(text), 10, 64)
	if err != nil || text[0] == '+' {
		return 0, errInteger
	}
	return v, nil
}

// appendHex appends bytes as the text of a bytea.
func appendHex(dst, data []byte) []byte { return hex.AppendEncode(append(dst, `\x`...), data) }

// postgresEpoch is 2000-01-01 00:00:00 UTC, the origin of PostgreSQL timestamps, in Unix seconds.
const postgresEpoch = 946_684_800

// fromMicroseconds converts a TimestampTz.
func fromMicroseconds(us int64) time.Time {
	return time.Unix(postgresEpoch+us/1e6, us%1e6*1e3).UTC()
}

// binaryTimestamp decodes a binary timestamp or timestamptz. Infinity yields the zero time.
func binaryTimestamp(b []byte) (time.Time, error) {
	if len(b) != 8 {
		return time.Time{}, errWidth
	}

	us := int64(binary.BigEndian.Uint64(b))
	if us == math.MaxInt64 || us == math.MinInt64 {
		return time.Time{}, nil
	}
	return fromMicroseconds(us), nil
}

// parseTimestamp parses the ISO format, 2026-11-30 10:00:00[.123456]+00[:30[:15]][ BC], or
// infinity. If zone is nil, the text must have an offset; otherwise it is a local time in zone.
//
// A logical message can contain any text, and pgtype would read the offset +0530 as 530 hours.
func parseTimestamp(text []byte, zone *time.Location) (time.Time, error) {
	if string(text) == "infinity" || string(text) == "-infinity" {
		return time.Time{}, nil
	}

	s := textscan.Time{Text: text}
	year := s.Digits(4, 6)
	month := s.After('-', 2)
	day := s.After('-', 2)
	hour := s.After(' ', 2)
	minute := s.After(':', 2)
	second := s.After(':', 2)
	microsecond := s.Fraction(6)

	offset := 0
	if zone == nil {
		zone = time.UTC
		offset = offsetOf(&s)
	}
	if bytes.Equal(s.Text, []byte(" BC")) {
		s.Text = nil
		year = 1 - year
	}
	if s.Bad || len(s.Text) > 0 || month < 1 || month > 12 || day < 1 || day > 31 || hour > 23 || minute > 59 || second > 59 {
		return time.Time{}, errTimestamp
	}

	at := time.Date(year, time.Month(month), day, hour, minute, second, microsecond*1000, time.UTC)
	if at.Day() != day {
		return time.Time{}, errTimestamp
	}

	return inZone(at, zone).Add(-time.Duration(offset) * time.Second), nil
}

// inZone reinterprets the UTC wall-clock time of at as a local time in zone.
func inZone(at time.Time, zone *time.Location) time.Time {
	if zone == time.UTC {
		return at
	}
	return time.Date(at.Year(), at.Month(), at.Day(), at.Hour(), at.Minute(), at.Second(), at.Nanosecond(), zone).UTC()
}

// offsetOf parses +HH[:MM[:SS]] as seconds east of UTC.
func offsetOf(s *textscan.Time) int {
	west := s.Has('-')
	if !west && !s.Has('+') {
		s.Bad = true
	}

	v := s.Digits(2, 2) * 3600
	if s.Has(':') {
		v += s.Digits(2, 2) * 60
	}
	if s.Has(':') {
		v += s.Digits(2, 2)
	}
	if west {
		return -v
	}

	return v
}
