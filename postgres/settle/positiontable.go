package settle

import (
	"cmp"
	"encoding/binary"
	"slices"

	"github.com/jackc/pglogrepl"

	"walrelay/outbox"
)

const positionBuckets = 1 << 10

// keyDigest has 74 bits. A collision blocks another key too, which delays its events but keeps their order.
type keyDigest struct {
	bucket uint16
	rest   uint64
}

// positionTable maps digests to positions without their timelines, in a fifth of the memory of a map.
// A nil table is empty.
type positionTable struct {
	buckets map[uint16][]positionEntry // each sorted by digest
	entries int
}

// positionEntry uses byte arrays to avoid padding.
type positionEntry struct {
	digest, lsn [8]byte
	ordinal     uint32
}

func (e *positionEntry) position() outbox.Position {
	return outbox.Position{LSN: pglogrepl.LSN(binary.NativeEndian.Uint64(e.lsn[:])), Ordinal: e.ordinal}
}

func (t *positionTable) len() int {
	if t == nil {
		return 0
	}
	return t.entries
}

func (t *positionTable) find(d keyDigest) (bucket []positionEntry, i int, found bool) {
	if t != nil {
		bucket = t.buckets[d.bucket]
	}

	i, found = slices.BinarySearchFunc(bucket, d.rest, func(e positionEntry, rest uint64) int {
		return cmp.Compare(binary.NativeEndian.Uint64(e.digest[:]), rest)
	})
	return bucket, i, found
}

func (t *positionTable) get(d keyDigest) (outbox.Position, bool) {
	bucket, i, found := t.find(d)
	if !found {
		return outbox.Position{}, false
	}
	return bucket[i].position(), true
}

// lower stores the position, unless the digest has an earlier one.
func (t *positionTable) lower(d keyDigest, at outbox.Position) {
	e := positionEntry{ordinal: at.Ordinal}
	binary.NativeEndian.PutUint64(e.digest[:], d.rest)
	binary.NativeEndian.PutUint64(e.lsn[:], uint64(at.LSN))

	bucket, i, found := t.find(d)
	if found {
		if at.Before(bucket[i].position()) {
			bucket[i] = e
		}
		return
	}

	if t.buckets == nil {
		t.buckets = make(map[uint16][]positionEntry)
	}
	if len(bucket) == cap(bucket) { // grow only to the allocator's next size class
		bucket = append(slices.Grow([]positionEntry(nil), len(bucket)+1), bucket...)
	}

	t.buckets[d.bucket] = slices.Insert(bucket, i, e)
	t.entries++
}
