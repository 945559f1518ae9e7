package settle

import (
	"strconv"
	"testing"
	"unsafe"

	"walrelay/outbox"
)

func TestManyBlockedKeys(t *testing.T) {
	const keys = 50_000
	var blocked BlockedKeys
	key := func(n uint32) []byte { return strconv.AppendUint(nil, uint64(n), 10) }
	at := func(n uint32) outbox.Position { return outbox.Position{LSN: 1 << 40, Ordinal: n} }
	for n := range uint32(keys) {
		for _, later := range []uint32{2, 1, 3} {
			blocked.Block("t", key(n), at(n+later))
		}
	}

	for n := range uint32(keys) {
		if !blocked.Blocks("t", key(n), at(n+1)) || blocked.Blocks("t", key(n), at(n)) || blocked.Blocks("u", key(n), at(n+1)) {
			t.Fatalf("key %d is not blocked from its earliest position, or not only on its topic", n)
		}
	}

	bytes := 0
	for _, bucket := range blocked.first.buckets {
		bytes += cap(bucket) * int(unsafe.Sizeof(positionEntry{}))
	}
	if blocked.Len() != keys || bytes > 24*keys {
		t.Errorf("%d keys take %d bytes", blocked.Len(), bytes)
	}
}
