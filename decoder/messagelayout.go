package decoder

import (
	"bytes"
	"errors"
	"fmt"
	"slices"
	"strconv"
	"strings"

	"walrelay/internal/textscan"
)

// The first field of a message from outbox_emit has an empty name, and describes the others as a Relation
// message describes a row: a hash of their names, and then the OID of each type. The message is therefore
// read with the types that it was written with, even if the table was altered since.
const layoutStart = `{"":"`

const (
	maxLayouts       = 64
	maxAcceptedNames = 256
)

// MessageOptions describe how the table has changed, which the messages in a slot may predate.
type MessageOptions struct {
	MaxBytes int                     // of a message's content; 0 selects the row limit
	Former   map[string]string       // the present name of each former column, or "" if it was dropped
	Initial  map[string]InitialValue // by column
}

// InitialValue is the value of a column in the rows that were inserted before it was added.
type InitialValue struct {
	Text    *string // nil is NULL
	Unknown bool    // it can differ from row to row
}

// SetMessageOptions completes ReadMessages. Call it before decoding the first message.
func (d *Decoder) SetMessageOptions(o MessageOptions) {
	d.messages.options = o
	d.messages.plain.former = o.Former
}

// UnfamiliarMessage reports whether the last message has fields or types that do not match the columns, and
// that AcceptMessageFields has not accepted. The columns may then be outdated.
func (d *Decoder) UnfamiliarMessage() bool {
	return d.fromMessage() && d.messages.buffered && d.messages.unfamiliar
}

// AcceptMessageFields records that the columns are current although the last message does not match them.
func (d *Decoder) AcceptMessageFields() {
	m := d.messages
	m.written.differs = false
	for _, name := range m.strangers {
		m.plain.accepted[name] = true
	}
}

// selectLayout makes the decoder read the content with the types that it declares, if any.
func (m *messageDecoder) selectLayout(content []byte) {
	m.use(m.plain)
	rest, described := bytes.CutPrefix(content, []byte(layoutStart))
	if !described {
		return
	}

	description, _, _ := bytes.Cut(rest, []byte(`"`))
	f := m.layouts[string(description)]
	if f == nil {
		f = m.newLayout(content, string(description))
		if f == nil {
			return
		}
		if len(m.layouts) == maxLayouts {
			clear(m.layouts)
		}
		m.layouts[string(description)] = f
	}

	m.use(f)
}

func (m *messageDecoder) use(f *messageFields) {
	m.fields = f
	m.row = f.row
}

// newLayout returns a reader for the messages with the description, or nil if that does not fit the content.
func (m *messageDecoder) newLayout(content []byte, description string) *messageFields {
	names := fieldNames(content)
	types := strings.Split(description, " ")
	if len(names) != len(types) {
		return nil
	}

	plain := m.plain
	columns := slices.Clone(plain.columns)
	present := make([]bool, len(plain.columns))
	differs := false
	unknown := ""
	for k := 1; k < len(names); k++ {
		oid, err := strconv.ParseUint(types[k], 10, 32)
		if err != nil {
			return nil
		}

		i, known := plain.columnOf([]byte(names[k]))
		differs = differs || i < 0 || columns[i].Name != names[k]
		if !known {
			unknown = names[k]
		}
		if i < 0 {
			continue
		}

		present[i] = true
		if min(uint32(oid), firstUnfixedOID) == min(columns[i].TypeOID, firstUnfixedOID) {
			continue
		}

		differs = true
		if i != m.at[colID] && i != m.at[colEventID] { // the ids must fit the dead-letter table as it is now
			columns[i].TypeOID = uint32(oid)
		}
	}

	f := newMessageFields(plain.row, columns)
	f.described = true
	f.differs = differs
	f.former = plain.former

	for i := range columns {
		if present[i] || i == m.at[colID] || i == m.at[colCreatedAt] {
			continue
		}

		initial := m.options.Initial[columns[i].Name]
		if i == m.at[colPayload] || i == m.at[colAggregateID] { // the message may have the real value in a replaced column
			initial.Unknown = true
		}
		f.addLater(i, initial, unknown)
	}

	return f
}

// addLater gives a column that the messages predate the value that the existing rows received. unknown is a
// field that may be that column under a former name.
func (f *messageFields) addLater(i int, initial InitialValue, unknown string) {
	var problem error
	switch {
	case unknown != "":
		problem = fmt.Errorf("%w: %.80q", errUnknownField, unknown)
	case initial.Unknown, initial.Text == nil && f.required[i]:
		problem = errors.New("was added after outbox_emit was generated, so its value is unknown: run walrelay migrate up --functions")
	case initial.Text != nil:
		f.added = append(f.added, addedColumn{i, *initial.Text})
	}

	if problem != nil && f.used[i] && f.problem == nil {
		f.problemColumn = f.columns[i].Name
		f.problem = problem
	}
}

// fieldNames returns the names of an object's fields, or nil if it is not valid JSON.
func fieldNames(content []byte) (names []string) {
	r := textscan.Reader{Text: content, At: 1}
	for first := true; ; first = false {
		more, valid := r.NextItem(first, '}')
		if !more && valid {
			return names
		}

		name, valid := r.AppendString(nil)
		if !more || !valid || !r.TakeColon() || !r.SkipValue(2) {
			return nil
		}
		names = append(names, string(name))
	}
}
