package audit

import (
	"encoding/binary"
)

// label holds the parts of a row that are needed only if the audit has a finding about it.
type label struct {
	eventID, rowID, key []byte
	created             int64 // created_at, or else published_at, in Unix milliseconds
	timestamp           int64 // the earliest timestamp that the row's record can have
	tombstone           bool
	rerouted            bool // see marks.rerouted

	recordName, payload []byte // only for Avro and Protobuf; see reencoder
}

// labelRef is the byte offset of a label.
type labelRef int64

// noLabel identifies a row that a recovery reads only to recognize its records.
const noLabel labelRef = -1

const (
	labelBuffer = 8 << 20 // bytes; enough for the rows of one sorter run
	labelHeader = 5*4 + 2*8 + 2
)

// labels is an append-only store that spills to a temporary file.
type labels struct {
	file   tempFile
	buffer []byte // the newest labels, not yet written to the file
}

func (ls *labels) add(l *label) (labelRef, error) {
	if ls.buffer == nil {
		ls.buffer = make([]byte, 0, labelBuffer)
	}

	if len(ls.buffer)+labelHeader+len(l.eventID)+len(l.rowID)+len(l.key)+len(l.recordName)+len(l.payload) > labelBuffer {
		if err := ls.file.append(ls.buffer); err != nil {
			return 0, err
		}
		ls.buffer = ls.buffer[:0]
	}

	ref := labelRef(ls.file.size + int64(len(ls.buffer)))
	b := ls.buffer
	order := binary.LittleEndian
	for _, n := range [...]int{len(l.eventID), len(l.rowID), len(l.key), len(l.recordName), len(l.payload)} {
		b = order.AppendUint32(b, uint32(n))
	}

	b = append(order.AppendUint64(order.AppendUint64(b, uint64(l.created)), uint64(l.timestamp)), 0, 0)
	if l.tombstone {
		b[len(b)-2] = 1
	}
	if l.rerouted {
		b[len(b)-1] = 1
	}

	ls.buffer = append(append(append(b, l.eventID...), l.rowID...), l.key...)
	ls.buffer = append(append(ls.buffer, l.recordName...), l.payload...)
	return ref, nil
}

// release frees the buffer if the store already uses a file.
func (ls *labels) release() error {
	if ls.file.size == 0 {
		return nil
	}
	buffer := ls.buffer
	ls.buffer = nil
	return ls.file.append(buffer)
}

func (ls *labels) get(ref labelRef) (label, error) {
	header, err := ls.read(int64(ref), labelHeader)
	if err != nil {
		return label{}, err
	}

	order := binary.LittleEndian
	rowID := order.Uint32(header)
	key := rowID + order.Uint32(header[4:])
	name := key + order.Uint32(header[8:])
	payload := name + order.Uint32(header[12:])
	text, err := ls.read(int64(ref)+labelHeader, payload+order.Uint32(header[16:]))
	if err != nil {
		return label{}, err
	}

	return label{
		eventID: text[:rowID], rowID: text[rowID:key], key: text[key:name], recordName: text[name:payload], payload: text[payload:],
		created: int64(order.Uint64(header[20:])), timestamp: int64(order.Uint64(header[28:])), tombstone: header[36] == 1, rerouted: header[37] == 1,
	}, nil
}

// read relies on a label being either entirely in the file or entirely in the buffer.
func (ls *labels) read(offset int64, n uint32) ([]byte, error) {
	if offset >= ls.file.size {
		return ls.buffer[offset-ls.file.size:][:n], nil
	}
	b := make([]byte, n)
	return b, ls.file.readAt(b, offset)
}

func (ls *labels) close() { ls.file.close(); ls.buffer = nil }
