package decoder

import (
	"bytes"
	"encoding/hex"
	"errors"
	"fmt"
	"slices"
	"strconv"
	"time"
	"unicode/utf8"

	"github.com/jackc/pgx/v5/pgtype"

	"walrelay/internal/textscan"
	"walrelay/outbox"
)

// messageFields converts the JSON object of a logical message to column values in PostgreSQL's text format.
type messageFields struct {
	row      *Decoder // decodes values
	columns  []Column
	types    []pgType
	used     []bool // the event depends on the column, so a wrong value is an error
	required []bool // it is an id, a type or the payload
	document []bool // it is a text column for the payload or the headers, which can also take JSON

	former   map[string]string // see MessageOptions
	accepted map[string]bool   // names of fields that are known to have no column

	// These are set for messages that describe their fields; see newLayout.
	described     bool
	differs       bool // their fields or types are not those of the table
	added         []addedColumn
	problem       error // why none of them can be published
	problemColumn string

	values    [][]byte // by column; nil is NULL. They alias the content or buf.
	missing   []bool   // the required columns without a field
	unknown   []byte   // the quoted name of a field without a column
	dropped   bool     // a field belongs to a dropped column
	strangers []string // the names of fields with a value that are neither a column nor accepted
	buf       []byte
}

type addedColumn struct {
	at   int
	text string
}

// errUnknownField is the cause of a RowError for a logical message that has a field without a column,
// and lacks the field of a column that it needs. That column may have been renamed, so it cannot be read as NULL.
var errUnknownField = errors.New("is missing, and the message has a field that is not a column")

var (
	errNotObject = errors.New("the message is not a JSON object")
	errNotUTF8   = errors.New("the message is not valid UTF-8")
	errNotString = errors.New("is not a JSON string")
	errNotScalar = errors.New("is not a JSON string, number or boolean")
	errNUL       = errors.New(`contains \u0000, which PostgreSQL cannot store as text`)
)

// newMessageFields returns a reader for messages with the given columns, and the settings of d.
func newMessageFields(d *Decoder, columns []Column) *messageFields {
	row := &Decoder{table: d.table, columns: d.columns, zone: d.zone, more: d.more}
	// A message is always pending.
	row.columns[colPublishedAt] = None
	row.more.Open = nil
	row.relation = row.describe(1, columns)
	row.row = make([]field, row.relation.width)

	rel := &row.relation
	rel.rowShapeErr, _ = rel.shapeErr.(*ShapeError)

	f := &messageFields{row: row, columns: columns, values: make([][]byte, len(columns)), buf: []byte{}, accepted: map[string]bool{}}
	for i, c := range columns {
		feeds := func(at columnRef) bool { return at.slot >= 0 && at.slot == rel.slots[i] }
		fromLSN := c.Name == row.columns[colID] && rel.mapped[colEventID].name != c.Name
		f.types = append(f.types, row.typeOf(c.TypeOID))
		f.used = append(f.used, rel.slots[i] >= 0 && !fromLSN)
		f.required = append(f.required, slices.ContainsFunc(rel.mapped[colEventID:colPayload+1], feeds))
		f.document = append(f.document, (feeds(rel.mapped[colPayload]) || feeds(rel.mapped[colHeaders])) && f.types[i] == typeText)
	}

	return f
}

// parse sets the values, and returns the first error with its column, if it has one. It reads as many
// fields as it can, so that the key of an invalid message is known if possible.
func (f *messageFields) parse(content []byte) (column string, err error) {
	clear(f.values)
	f.buf = f.buf[:0]
	f.missing = append(f.missing[:0], f.required...)
	f.unknown = nil
	f.dropped = false
	f.strangers = f.strangers[:0]

	for _, c := range f.added {
		from := len(f.buf)
		f.buf = append(f.buf, c.text...) // a copy, because bytea is decoded in place
		f.values[c.at] = f.buf[from:len(f.buf):len(f.buf)]
	}

	column = f.problemColumn
	err = f.problem
	if !utf8.Valid(content) {
		column = ""
		err = errNotUTF8
	}

	r := textscan.Reader{Text: content}
	r.SkipSpace()

	valid := r.Take('{')
	for first, more := true, valid; more; first = false {
		more, valid = r.NextItem(first, '}')
		if !more {
			break
		}

		i, raw := f.nextField(&r)
		more = raw != nil
		valid = raw != nil

		if i < 0 {
			continue
		}

		value, wrong := f.convert(i, raw)
		f.values[i] = value
		f.missing[i] = false
		if err == nil && wrong != nil && f.used[i] {
			column = f.columns[i].Name
			err = wrong
		}
	}

	r.SkipSpace()
	if !valid || r.At < len(content) {
		return "", fmt.Errorf("%w with at most %d levels: error at byte %d", errNotObject, textscan.MaxDepth, min(r.At, len(content)))
	}

	if i := slices.Index(f.missing, true); err == nil && f.unknown != nil && i >= 0 {
		return f.columns[i].Name, fmt.Errorf("%w: %.80s", errUnknownField, f.unknown)
	}

	return column, err
}

// predates reports whether the last message lacks a required column because it was written for an earlier form of the table.
func (f *messageFields) predates(column int) bool {
	outdated := f.problem != nil || f.dropped
	return outdated && column >= 0 && f.missing[column]
}

// nextField returns the column that the next field names, or -1, and the text of its value. That is nil
// if the JSON is invalid.
func (f *messageFields) nextField(r *textscan.Reader) (column int, raw []byte) {
	start, end := r.At, len(f.buf)
	var valid bool
	f.buf, valid = r.AppendString(f.buf)
	name := f.buf[end:]
	quoted := r.Text[start:min(r.At, len(r.Text))]
	f.buf = f.buf[:end]

	afterColon := r.At + 1
	if !valid || !r.TakeColon() {
		return -1, nil
	}

	from := r.At
	if !r.SkipValue(2) {
		return -1, nil
	}

	column, known := f.columnOf(name)
	switch {
	case f.described:
		// A space precedes a value of a JSON type, which can be null or have whitespace around it.
		if column >= 0 && (f.types[column] == typeJSON || f.types[column] == typeJSONB) && string(r.Text[afterColon-1:afterColon+1]) == ": " {
			from = afterColon
			r.SkipSpace()
		}
	case column < 0:
		f.unknown = quoted
		f.dropped = f.dropped || known
		fallthrough
	case f.columns[column].Name != string(name):
		if r.Text[from] != 'n' && !f.accepted[string(name)] && len(f.accepted)+len(f.strangers) < maxAcceptedNames {
			f.strangers = append(f.strangers, string(name))
		}
	}

	return column, r.Text[from:r.At:r.At]
}

// columnOf returns the column that has or had the name, or -1. known is also true for a dropped column.
func (f *messageFields) columnOf(name []byte) (column int, known bool) {
	if i := slices.IndexFunc(f.columns, func(c Column) bool { return c.Name == string(name) }); i >= 0 {
		return i, true
	}
	present, known := f.former[string(name)]
	return indexOf(f.columns, present), known
}

// convert returns a JSON value in the text format of column i. The result is nil after an error.
func (f *messageFields) convert(i int, raw []byte) ([]byte, error) {
	t := f.types[i]
	quoted := raw[0] == '"'
	switch {
	case raw[0] == ' ':
		return raw[1:], nil
	case raw[0] == 'n':
		return nil, nil
	case t == typeJSON, t == typeJSONB, f.document[i] && (raw[0] == '{' || raw[0] == '['):
		return raw, nil
	case quoted:
		return f.convertString(i, raw)
	case t == typeInt2, t == typeInt4, t == typeInt8:
		return f.integer(raw)
	case t == typeText && !f.document[i] && (raw[0] == '-' || '0' <= raw[0] && raw[0] <= '9'): // such as a numeric aggregate id
		return raw, nil
	case t != typeOther:
		return nil, errNotString
	case raw[0] == '{', raw[0] == '[':
		return nil, errNotScalar
	case f.columns[i].TypeOID == pgtype.BoolOID && (raw[0] == 't' || raw[0] == 'f'):
		return raw[:1], nil
	}
	return raw, nil
}

func (f *messageFields) convertString(i int, raw []byte) ([]byte, error) {
	from := len(f.buf)
	r := textscan.Reader{Text: raw}
	f.buf, _ = r.AppendString(f.buf)
	text := f.buf[from:len(f.buf):len(f.buf)]
	if bytes.IndexByte(text, 0) >= 0 {
		return nil, errNUL
	}

	switch f.types[i] {
	case typeInt2, typeInt4, typeInt8:
		return f.integer(text)
	case typeUUID:
		id, valid := outbox.ParseEventID(text)
		if !valid {
			return nil, errUUID
		}
		return id.Append(text[:0]), nil // in lower case
	case typeBytea:
		if _, err := hex.AppendDecode(f.buf[len(f.buf):], bytes.TrimPrefix(text, []byte(`\x`))); err != nil || !bytes.HasPrefix(text, []byte(`\x`)) {
			return nil, errors.New(`is not bytea in the form \x0a1b`)
		}
	case typeTimestamp, typeTimestamptz:
		return f.timestamp(i, text), nil
	}

	return text, nil
}

// integer returns the number as PostgreSQL prints it.
func (f *messageFields) integer(text []byte) ([]byte, error) {
	n, err := strconv.ParseInt(string(text), 10, 64)
	if err != nil {
		return nil, errInteger
	}

	from := len(f.buf)
	f.buf = strconv.AppendInt(f.buf, n, 10)
	return f.buf[from:], nil
}

// timestamp converts RFC 3339, and what to_json writes for a timestamp without time zone. Other text is
// taken to be in PostgreSQL's format.
func (f *messageFields) timestamp(i int, text []byte) []byte {
	const separator = len(time.DateOnly)
	if len(text) <= separator || text[separator] != 'T' {
		return text
	}

	at, err := time.Parse(time.RFC3339Nano, string(text))
	if err != nil {
		text[separator] = ' '
		return text
	}

	from := len(f.buf)
	f.buf = f.appendTime(f.buf, i, at)
	return f.buf[from:]
}

// appendTime appends a time in the text format of column i.
func (f *messageFields) appendTime(dst []byte, i int, at time.Time) []byte {
	const layout = "2006-01-02 15:04:05.999999"
	if f.types[i] == typeTimestamp {
		return at.In(f.row.zone).AppendFormat(dst, layout)
	}
	return append(at.UTC().AppendFormat(dst, layout), "+00"...)
}
