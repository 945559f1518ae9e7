package decoder

import (
	"bytes"
	"cmp"
	"encoding/binary"
	"errors"
	"fmt"
	"math"
	"slices"
	"strconv"
	"time"
	"unicode/utf8"

	"github.com/jackc/pglogrepl"

	"walrelay/outbox"
)

// MessageMarker is the field by which TextRecord identifies the row of a logical message. It is empty,
// because no column can have that name. Its value is null, or the content of an invalid message.
const MessageMarker = ""

// ByteaMarker and a column's name form an additional field in the TextRecord of a logical message if that
// value was written as bytea. The column may have another type by now.
const ByteaMarker = "\x00"

// MissingKeyMarker is an additional field in the TextRecord of a logical message that predates the column of its key.
const MissingKeyMarker = "\x00\x00"

// transactional is the flag of a logical message that is delivered only if its transaction commits.
const transactional = 1

const nilUUID = "00000000-0000-0000-0000-000000000000"

// messageDecoder converts logical messages to rows of the outbox, and those to events.
type messageDecoder struct {
	prefix  string
	options MessageOptions
	plain   *messageFields            // reads a message by the table's present columns
	layouts map[string]*messageFields // read the messages that describe their fields

	fields *messageFields // holds the current row
	row    *Decoder       // fields.row

	// For UnfamiliarMessage.
	written    *messageFields // has read the last message
	strangers  []string
	unfamiliar bool

	at    [colCount]int // the column of each mapping, or -1
	maxID int           // bytes of the longest event id that the table can hold

	committed  time.Time // the last commit time that was formatted
	commitText []byte

	published bool // the last message was an event
	ignored   bool // it had the prefix, but was not transactional
	buffered  bool // fields has its content

	original []byte // the content of the last message if it is invalid, otherwise nil
}

// ReadMessages makes the decoder return an event for each transactional logical message with the prefix.
// Its content is a JSON object whose fields are the given columns of the outbox. An event id may have up
// to maxID bytes. Call it after Read and In.
func (d *Decoder) ReadMessages(prefix string, columns []Column, maxID int) {
	m := &messageDecoder{prefix: prefix, plain: newMessageFields(d, columns), layouts: map[string]*messageFields{}, maxID: maxID}
	m.use(m.plain)
	for mapping, name := range m.row.columns {
		m.at[mapping], _ = Locate(columns, name)
	}

	if m.at[colEventID] < 0 {
		m.at[colEventID] = m.at[colID]
	}
	d.messages = m
}

// IgnoredMessage reports whether the last message had the prefix of ReadMessages, but was not transactional.
func (d *Decoder) IgnoredMessage() bool {
	return d.kind == KindMessage && d.messages != nil && d.messages.ignored
}

// fromMessage reports whether the current event comes from a logical message.
func (d *Decoder) fromMessage() bool {
	return d.kind == KindMessage && d.messages != nil && d.messages.published
}

// decodeMessage handles a message from pg_logical_emit_message.
func (d *Decoder) decodeMessage(msg []byte) error {
	const prefixAt = 10 // the kind, the flags and the LSN precede the prefix
	prefix, rest, _ := bytes.Cut(msg[min(prefixAt, len(msg)):], []byte{0})
	if len(rest) < 4 || int64(binary.BigEndian.Uint32(rest)) > int64(len(rest)-4) {
		d.kind = 0 // Event must not return the previous message
		return cutShort(msg)
	}

	content := rest[4:]
	if surplus := len(content) - int(binary.BigEndian.Uint32(rest)); surplus > 0 {
		d.kind = 0
		return wrongSize(msg, len(msg)-surplus)
	}

	m := d.messages
	if m == nil || !m.accept(string(prefix) == m.prefix, msg[1]) {
		return nil
	}

	lsn := pglogrepl.LSN(binary.BigEndian.Uint64(msg[2:]))
	if limit := cmp.Or(m.options.MaxBytes, d.rowLimit); limit > 0 && len(content) > limit {
		return m.oversized(lsn, len(content), limit)
	}

	return m.decode(content, lsn, d.begin.CommitTime)
}

// decodeLargeMessage is the streaming counterpart of decodeMessage. It reads only the header.
func (d *Decoder) decodeLargeMessage() error {
	m := d.messages
	l := &d.large
	if m == nil {
		return nil
	}

	const (
		prefixAt   = 9 // the flags and the LSN precede the prefix
		lengthSize = 4
	)
	head := make([]byte, prefixAt+len(m.prefix)+1+lengthSize)
	l.read(head[:min(len(head), l.left)])

	if !m.accept(l.left > 0 && l.err == nil && string(head[prefixAt:len(head)-lengthSize]) == m.prefix+"\x00", head[0]) {
		return nil
	}

	return m.oversized(pglogrepl.LSN(binary.BigEndian.Uint64(head[1:])), l.left, cmp.Or(m.options.MaxBytes, d.rowLimit))
}

// accept reports whether a message is an event. One that is not transactional survives a rollback.
func (m *messageDecoder) accept(ours bool, flags byte) bool {
	m.published = ours && flags&transactional != 0
	m.ignored = ours && flags&transactional == 0
	return m.published
}

// decode builds the event. If the content is invalid, it builds the row of its dead letter instead.
func (m *messageDecoder) decode(content []byte, lsn pglogrepl.LSN, committed time.Time) error {
	m.buffered = true
	m.original = nil
	column, err := m.decodeEvent(content, lsn, committed)
	if err == nil {
		return nil
	}

	if errors.Is(err, errTimestamp) {
		err = errors.New("is not a timestamp such as 2026-01-02T03:04:05Z")
	}
	m.use(m.plain) // the dead letter has the present types
	m.keepOriginal(content, lsn)
	m.setCreatedAt(committed)
	_ = m.decodeRow(len(content)) // the event needs only its ids and its key
	if m.lacksKey() {
		m.row.event.KeyUnread = true
	}
	return m.fault(column, err)
}

// lacksKey is Decoder.lacksKey for the last message.
func (m *messageDecoder) lacksKey() bool {
	return m.written.predates(m.at[colAggregateID]) || m.written.predates(m.at[colPartitionKey])
}

// decodeEvent builds the event, or returns the column that is invalid and why.
func (m *messageDecoder) decodeEvent(content []byte, lsn pglogrepl.LSN, committed time.Time) (column string, err error) {
	m.selectLayout(content)
	column, err = m.fields.parse(content)
	m.written = m.fields
	m.strangers = append(m.strangers[:0], m.fields.strangers...)
	m.unfamiliar = m.fields.differs || len(m.strangers) > 0
	if err != nil {
		return column, err
	}

	if err := m.checkEventID(); err != nil {
		return m.row.relation.columns[m.at[colEventID]].Name, err
	}

	m.setRowID(lsn)
	m.setCreatedAt(committed)
	if m.decodeRow(len(content)) != nil {
		return m.row.errColumn, m.row.rowErr
	}
	return "", nil
}

func (m *messageDecoder) checkEventID() error {
	switch id := m.fields.values[m.at[colEventID]]; {
	case len(id) == 0:
		return errors.New("is missing, but a message needs an event id")
	case string(id) == nilUUID:
		return errors.New("is the nil UUID, which identifies no event")
	case len(id) > m.maxID:
		return fmt.Errorf("is longer than %d bytes", m.maxID)
	case !utf8.Valid(id):
		return errNotUTF8
	}
	return nil
}

// keepOriginal reduces the row to its ids and its key, as far as they can be read. The dead letter
// stores the content next to them, and stays unpublishable until an operator completes it.
func (m *messageDecoder) keepOriginal(content []byte, lsn pglogrepl.LSN) {
	_, _ = m.fields.parse(content) // again, because decodeRow changes bytea values in place
	values := m.fields.values
	for i, value := range values {
		if !utf8.Valid(value) || !slices.Contains([]int{m.at[colEventID], m.at[colAggregateID], m.at[colPartitionKey]}, i) {
			values[i] = nil
		}
	}

	if m.checkEventID() != nil {
		values[m.at[colEventID]] = lsnAsUUID(lsn).Append(nil)
	}

	m.setRowID(lsn)
	m.original = append([]byte{}, content...)
	if !utf8.Valid(content) || slices.Contains(content, 0) {
		m.original = appendHex(nil, content)
	}
}

// oversized builds an event without an event id, which cannot be dead-lettered and so halts the relay.
func (m *messageDecoder) oversized(lsn pglogrepl.LSN, size, limit int) error {
	m.buffered = false
	m.use(m.plain)
	clear(m.fields.values)
	m.setRowID(lsn)
	_ = m.decodeRow(size)
	return m.fault("", fmt.Errorf("the message has %d bytes, more than the limit of %d (four times KAFKA_MAX_MESSAGE_BYTES)", size, limit))
}

func (m *messageDecoder) fault(column string, err error) error {
	return &RowError{RowID: m.row.event.RowID, EventID: m.row.event.ID, Column: column, Err: err}
}

// setRowID derives a separate row id from the message's LSN, within the range of its column.
func (m *messageDecoder) setRowID(lsn pglogrepl.LSN) {
	at := m.at[colID]
	id := uint64(lsn) & math.MaxInt64
	if at == m.at[colEventID] {
		return
	}

	f := m.fields
	from := len(m.fields.buf)

	switch f.types[at] {
	case typeUUID:
		f.buf = lsnAsUUID(lsn).Append(f.buf)
	case typeInt4:
		f.buf = strconv.AppendUint(f.buf, id%math.MaxInt32+1, 10)
	case typeInt2:
		f.buf = strconv.AppendUint(f.buf, id%math.MaxInt16+1, 10)
	default:
		f.buf = strconv.AppendUint(f.buf, id, 10)
	}

	f.values[at] = f.buf[from:]
}

func lsnAsUUID(lsn pglogrepl.LSN) (id outbox.EventID) {
	binary.BigEndian.PutUint64(id[8:], uint64(lsn))
	return id
}

// setCreatedAt supplies the commit time if the message has no creation time.
func (m *messageDecoder) setCreatedAt(committed time.Time) {
	at := m.at[colCreatedAt]
	if at < 0 || m.fields.values[at] != nil {
		return
	}
	if m.commitText == nil || !committed.Equal(m.committed) {
		m.committed = committed
		m.commitText = m.fields.appendTime(m.commitText[:0], at, committed)
	}
	m.fields.values[at] = m.commitText
}

func (m *messageDecoder) decodeRow(size int) error {
	for i, slot := range m.row.relation.slots {
		switch value := m.fields.values[i]; {
		case slot < 0:
		case value == nil:
			m.row.row[slot] = field{form: formNull}
		default:
			m.row.row[slot] = field{form: formText, data: value}
		}
	}
	return m.row.decodeRow(size, false)
}

// record implements TextRecord.
func (m *messageDecoder) record() []byte {
	if !m.buffered {
		return nil
	}

	dst := []byte(`{"` + MessageMarker + `":`)
	if m.original == nil {
		dst = append(dst, "null"...)
	} else {
		dst = appendJSONString(dst, m.original)
	}
	if m.lacksKey() {
		dst = append(appendJSONString(append(dst, ','), []byte(MissingKeyMarker)), ":null"...)
	}

	for i, value := range m.fields.values {
		name := m.row.relation.columns[i].Name
		slot := m.row.relation.slots[i]
		if slot >= 0 && m.row.row[slot].form == formBytes { // decoded in place
			value = appendHex(nil, m.row.row[slot].data)
		}
		if value != nil && m.fields.types[i] == typeBytea {
			dst = append(appendJSONString(append(dst, ','), []byte(ByteaMarker+name)), ":null"...)
		}
		if value != nil {
			dst = appendJSONString(append(appendJSONString(append(dst, ','), []byte(name)), ':'), value)
		}
	}

	return append(dst, '}')
}
