package decoder

import (
	"bytes"
	"encoding/hex"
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
func (d *Decoder) value(r mapping) (f field, ok bool) {
	at := &d.relation.mapped[r]
	if at.slot < 0 {
		return field{}, false
	}

	f = d.row[at.slot]
	if at.path != nil && (f.form == formText || f.form == formBytes) {
		f, _ = d.jsonField(at, f, r == colPayload || r == colHeaders)
		if f.form == formNull {
			return field{}, false // a missing JSON field is not an error
		}
	}

	switch f.form {
	case formText, formBytes:
		return f, true
	case formDropped:
		d.unread(r)
		return f, true
	case formNull:
		if !d.nullable(r) {
			d.failed(d.columns[r], errNull)
		}
	default:
		d.failed(d.columns[r], errUnsent)
	}
	return field{}, false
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
	f, _ := d.value(r)
	return f.data
}

// scalar is like text for a number, a uuid or a time, which is invalid if it was long enough to be discarded.
func (d *Decoder) scalar(r mapping) (text []byte, ok bool) {
	f, ok := d.value(r)
	if ok && f.form == formDropped {
		d.failed(d.columns[r], errTooLong)
		return nil, false
	}
	return f.data, ok
}

// partitionKey is like text, but returns a bytea byte for byte. It decodes a copy, because other
// fields may refer to the text of the same column.
func (d *Decoder) partitionKey() []byte {
	if at := &d.relation.mapped[colPartitionKey]; at.typ != typeBytea || at.path != nil {
		return d.text(colPartitionKey)
	}

	f, _ := d.value(colPartitionKey)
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

func (d *Decoder) integer(r mapping) int64 {
	text, ok := d.scalar(r)
	if !ok {
		return 0
	}

	v, err := parseInteger(text)
	if err != nil {
		d.failed(d.columns[r], err)
	}
	return v
}

func (d *Decoder) uuid(r mapping) outbox.EventID {
	text, ok := d.scalar(r)
	if !ok {
		return outbox.EventID{}
	}

	id, valid := outbox.ParseEventID(text)
	if !valid {
		d.failed(d.columns[r], errUUID)
	}
	return id
}

func (d *Decoder) timestamp(r mapping) time.Time {
	text, ok := d.scalar(r)
	if !ok {
		return time.Time{}
	}

	zone := d.zone
	if d.relation.mapped[r].typ == typeTimestamptz {
		zone = nil
	}

	at, err := parseTimestamp(text, zone)
	if err != nil {
		d.failed(d.columns[r], err)
	}
	return at
}

// document returns a payload or headers value unchanged: JSON as text, and bytea as raw bytes.
func (d *Decoder) document(r mapping) []byte {
	f, ok := d.value(r)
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

// bytes returns a column's content. It decodes hex bytea in place, updating d.row so that this happens only once.
func (d *Decoder) bytes(at *columnRef, f field) []byte {
	if at.typ != typeBytea || f.form != formText {
		return f.data
	}

	b, err := unhex(f.data)
	if err != nil {
		d.failed(at.name, err)
		return nil
	}

	d.row[at.slot] = field{form: formBytes, data: b}
	return b
}

// printed returns the value in PostgreSQL's text format.
func (f field) printed() []byte {
	if f.form == formBytes {
		return appendHex(nil, f.data)
	}
	return f.data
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

// parseTimestamp parses the ISO format, 2026-11-30 10:00:00[.123456]+00[:30[:15]][ BC], or
// infinity. If zone is nil, the text must have an offset; otherwise it is a local time in zone.
//
// A logical message can contain any text, so it rejects what PostgreSQL does not print, such as the offset +0530.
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
