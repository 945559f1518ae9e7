package checkpoint

import (
	"hash/crc32"
	"math"
)

// KeyHash groups the rows that are settled in order; 0 means no order. It fits into the padding of
// a tracker cell. A collision only defers a row that could have been settled.
type KeyHash uint16

// OrderBy sets the record key of the rows that are added from now on. A Settler settles the rows
// of a key in order; nil imposes no order. Only the source's goroutine calls it.
func (t *Tracker) OrderBy(key []byte) {
	t.source.key = 0
	if key != nil {
		t.source.key = KeyHash(crc32.ChecksumIEEE(key)%math.MaxUint16 + 1)
	}
}
