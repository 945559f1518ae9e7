package checkpoint

import (
	"encoding/binary"
	"strings"

	"walrelay/outbox"
)

// Text keys are prefix-compressed against the previous row, so that the keys of all rows in flight
// fit into one Kafka record. Each key starts with one of these tags, as a varint.
const (
	sameText = iota // the secondary key equals the id
	uuidText        // followed by the 16 bytes of a uuid
	newText         // the tag is newText + shared prefix length; the suffix's length and bytes follow
)

const uuidLen = 36

func appendTextRows(dst []byte, rows []Pending) []byte {
	dst = binary.AppendUvarint(dst, uint64(len(rows)))
	var last struct {
		xid           uint32
		id, secondary string
	}
	for _, r := range rows {
		dst = binary.AppendVarint(dst, int64(int32(r.XID-last.xid)))
		id, secondary, _ := strings.Cut(r.Row.Text, "\x00")
		dst = appendTextKey(dst, id, last.id)
		if secondary == id {
			dst = append(dst, sameText)
		} else {
			dst = appendTextKey(dst, secondary, last.secondary)
		}

		last.xid = r.XID
		last.id = id
		last.secondary = secondary
	}
	return dst
}

// encodedTextSize estimates the encoded size of the row's text keys without prefix compression.
func (r Row) encodedTextSize() (n int64) {
	if r.Text == "" {
		return 0
	}

	id, secondary, _ := strings.Cut(r.Text, "\x00")
	if secondary == id {
		secondary = ""
	}

	for _, name := range []string{id, secondary} {
		n += 2 + int64(len(name))
		if len(name) == uuidLen {
			n -= int64(len(name) - len(outbox.EventID{}))
		}
	}

	return n
}

func appendTextKey(dst []byte, name, before string) []byte {
	if id, ok := outbox.ParseEventID(name); ok {
		var text [uuidLen]byte
		if string(id.Append(text[:0])) == name { // only the canonical form survives a round trip
			return append(append(dst, uuidText), id[:]...)
		}
	}

	shared := 0
	for shared < min(len(name), len(before)) && name[shared] == before[shared] {
		shared++
	}

	dst = binary.AppendUvarint(dst, uint64(newText+shared))
	return append(binary.AppendUvarint(dst, uint64(len(name)-shared)), name[shared:]...)
}

func (r *reader) textRows() []Pending {
	n := r.uvarint(32)
	r.bad = r.bad || n > uint64(len(r.b)/3) // an encoded row has at least three bytes
	if r.bad || n == 0 {
		return nil
	}

	rows := make([]Pending, n)
	var xid uint32
	var id, secondary string
	for i := range rows {
		xid += uint32(r.varint())
		id = r.textKey(id, "")
		secondary = r.textKey(secondary, id)
		rows[i] = Pending{XID: xid, Row: Row{Text: id + "\x00" + secondary}}
	}

	return rows
}

// textKey reads one key. before is the corresponding key of the previous row, and same is the value
// to return for the sameText tag.
func (r *reader) textKey(before, same string) string {
	switch how := r.uvarint(32); {
	case r.bad:
	case how == sameText:
		return same
	case how == uuidText:
		return r.eventID().String()
	default:
		shared := how - newText
		size := r.uvarint(32)
		r.bad = r.bad || shared > uint64(len(before)) || size > uint64(len(r.b))
		if !r.bad {
			name := before[:shared] + string(r.b[:size])
			r.b = r.b[size:]
			return name
		}
	}
	return ""
}
