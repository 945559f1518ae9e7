package batch

import (
	"testing"
)

// A batch copies its values, distinguishes NULL from empty, and can reuse its buffer.
func TestBatchCopiesValues(t *testing.T) {
	rows := [][][]byte{{[]byte("one"), nil, {}}, {nil, []byte("two"), []byte("three")}}
	b := newBatch(3, valueBuffer{})
	for range 2 {
		scratch := make([]byte, 0, 16)
		for _, values := range rows {
			read := make([][]byte, len(values))
			scratch = scratch[:0]
			for i, v := range values {
				if v != nil {
					from := len(scratch)
					scratch = append(scratch, v...)
					read[i] = scratch[from:len(scratch):len(scratch)]
				}
			}
			b.add(read, false)
			clear(scratch)
		}

		for i, values := range rows {
			got := b.row(i)
			for k, want := range values {
				if string(got[k]) != string(want) || (got[k] == nil) != (want == nil) {
					t.Errorf("row %d, column %d: %q, want %q", i, k, got[k], want)
				}
			}
		}
		b = newBatch(3, b.buffer)
	}
}

// A row with an unknown topic waits for a deferred row of its key, and later rows on any topic wait for it.
func TestDeferredRowBlocksItsFollowers(t *testing.T) {
	const key, orders, users = 7, 1, 2
	b := &Batch{blocked: []orderKey{{key, orders}}}
	if b.blocks(orderKey{key, users}) || !b.blocks(orderKey{key: key}) || !b.blocks(orderKey{key, users}) || b.blocks(orderKey{key + 1, users}) {
		t.Errorf("blocked: %v", b.blocked)
	}
}
