package relay

import (
	"testing"

	"walrelay/internal/size"
	"walrelay/relay/control"
)

func TestWindowBytes(t *testing.T) {
	for _, c := range []struct {
		limit  size.Bytes
		shares int
		want   int64
	}{
		{32 << 20, 0, 1 << 20}, {64 << 20, 1, 10 << 20}, {256 << 20, 1, 64 << 20}, {4 << 30, 1, 64 << 20},
		{80 << 20, 2, 7424 << 10}, {32 << 20, 100, 256 << 10},
	} {
		o := Options{Relay: Config{MemoryLimit: c.limit}, Internal: control.Options{MemoryShares: c.shares}}
		if got := o.windowBytes(); got != c.want {
			t.Errorf("%v in %d shares: %d, want %d", c.limit, c.shares, got, c.want)
		}
	}
}

func TestSmallMemoryLimitShrinksOtherBuffers(t *testing.T) {
	o := DefaultOptions()
	if batch, rows := o.batchBytes(), o.unsettledRows(); batch != 4<<20 || rows != 95_325 {
		t.Errorf("by default: batches of %v and %d unsettled rows", batch, rows)
	}
	if held := o.heldBytes(); held != 4<<20 {
		t.Errorf("by default: %d bytes for transactions in progress", held)
	}

	o.Relay.MemoryLimit = MinMemoryLimit
	if batch, rows := o.batchBytes(), o.unsettledRows(); batch != 512<<10 || rows != 11_915 {
		t.Errorf("at the minimum: batches of %v and %d unsettled rows", batch, rows)
	}
}
