package decoder

import (
	"encoding/binary"
	"errors"
	"fmt"
	"io"
)

// metadataLimit is the largest non-row message that DecodeLarge buffers. The largest possible
// Relation, with 1600 columns and 63-byte names, is 120 kB.
const metadataLimit = 1 << 20

// DecodeLarge is like Decode but streams an n-byte message from r without buffering it. For an
// outbox row it keeps the ids and other columns of up to 1 KiB; Payload and Headers are nil, and
// Event.Size is n. Rows of other relations, updates, deletes and the content of logical messages are skipped.
//
// It consumes exactly n bytes, even on a decoding error. An error from r is wrapped and cannot be
// resumed from, so r must handle read deadlines itself. Memory use is at most 1 MiB, and about 1
// KiB per mapped column for a row.
func (d *Decoder) DecodeLarge(r io.Reader, n int) (Kind, error) {
	d.clearResults()

	if n <= 0 {
		return 0, errEmpty
	}

	d.large.open(r, n, d.relation.width)
	kind, err := d.decodeLarge(n)
	d.large.discard(d.large.left)
	d.large.r = nil

	if d.large.err != nil { // then err only describes the zeros that stand for the unread bytes
		d.clearResults()
		return kind, fmt.Errorf("read a %s of %d bytes: %w", kind, n, d.large.err)
	}

	return kind, err
}

func (d *Decoder) decodeLarge(n int) (Kind, error) {
	l := &d.large
	kind := Kind(l.byte())
	d.kind = kind

	switch kind {
	case KindMessage:
		return kind, d.decodeLargeMessage()
	case KindInsert:
		return kind, d.decodeLargeInsert(n)
	case kindUpdate, kindDelete:
		return kind, nil
	case KindBegin, KindCommit, KindRelation, KindTruncate, kindOrigin, kindType:
		if n > metadataLimit {
			return kind, malformed(kind, 0, fmt.Sprintf("%d bytes exceed the limit for this message type", n))
		}

		msg := make([]byte, n)
		msg[0] = byte(kind)
		l.read(msg[1:])

		if l.err != nil {
			return kind, nil
		}
		return d.Decode(msg)
	default:
		return d.Decode([]byte{byte(kind)})
	}
}

// decodeLargeInsert is the streaming counterpart of decodeInsert.
func (d *Decoder) decodeLargeInsert(n int) error {
	l := &d.large
	if n < insertHeader {
		return malformed(KindInsert, n, "the header is truncated")
	}

	head := l.head[:]
	head[0] = byte(KindInsert)
	l.read(head[1:])

	if ours, err := d.decodeInsertHeader(head); !ours {
		return err
	}

	for _, slot := range d.relation.slots {
		if l.left == 0 {
			return malformed(KindInsert, n, missingColumns)
		}

		f := field{form: l.byte()}
		switch f.form {
		case formNull, formUnsent:
		case formText:
			if l.left < 4 {
				return malformed(KindInsert, n-l.left, cutLength)
			}

			size := l.uint32()
			if uint64(size) > uint64(l.left) {
				return malformed(KindInsert, n-l.left, cutColumn)
			}
			if slot >= 0 && size <= keepLimit {
				f.data = l.keep(int(size))
				break
			}

			l.discard(int(size))
			f.form = formDropped
		default:
			return unknownForm(n-l.left-1, f.form)
		}
		if slot >= 0 {
			d.row[slot] = f
		}
	}

	if l.left > 0 {
		return malformed(KindInsert, n-l.left, trailingBytes)
	}

	return d.decodeRow(n, true)
}

// largeReader reads one large message and counts its remaining bytes. After a read error it returns
// zeros.
type largeReader struct {
	r       io.Reader
	left    int
	err     error
	head    [insertHeader]byte
	kept    []byte // backing store of the retained columns
	scratch []byte // scratch buffer for discarded bytes
}

// open starts an n-byte message, reserving space for the given number of columns.
func (l *largeReader) open(r io.Reader, n, columns int) {
	l.r = r
	l.left = n
	l.err = nil

	if cap(l.kept) < columns*keepLimit {
		l.kept = make([]byte, 0, columns*keepLimit)
	}
	l.kept = l.kept[:0]
}

// read fills b.
func (l *largeReader) read(b []byte) {
	if l.err != nil {
		clear(b)
		return
	}

	if _, err := io.ReadFull(l.r, b); err != nil {
		clear(b)
		if errors.Is(err, io.EOF) {
			err = io.ErrUnexpectedEOF
		}
		l.err = err
		return
	}

	l.left -= len(b)
}

func (l *largeReader) byte() byte {
	b := l.head[:1]
	l.read(b)
	return b[0]
}

func (l *largeReader) uint32() uint32 {
	b := l.head[:4]
	l.read(b)
	return binary.BigEndian.Uint32(b)
}

// keep reads n bytes that stay valid until the next message. open has reserved the space.
func (l *largeReader) keep(n int) []byte {
	from := len(l.kept)
	l.kept = l.kept[:from+n]
	b := l.kept[from : from+n : from+n]
	l.read(b)
	return b
}

// discard skips n bytes.
func (l *largeReader) discard(n int) {
	if l.scratch == nil {
		l.scratch = make([]byte, 4<<10)
	}

	for n > 0 && l.err == nil {
		part := l.scratch[:min(n, len(l.scratch))]
		l.read(part)
		n -= len(part)
	}
}
