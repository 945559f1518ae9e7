package batch

import (
	"testing"
	"time"

	"walrelay/postgres/leader"
)

// Polls shrink on a slow connection, so that the lock can be verified between them, and grow back
// to the configured size on a fast one.
func TestBatchSizeAdaptsToBandwidth(t *testing.T) {
	s := &Table{MaxBytes: 8 << 20}
	s.adaptByteLimit(8<<20, 4*leader.PingInterval)
	if want := int64(1 << 20); s.byteLimit() != want {
		t.Errorf("after 8 MiB in %v: limit = %d bytes, want %d (transferred in half of %v)", 4*leader.PingInterval, s.byteLimit(), want, leader.PingInterval)
	}

	for range 5 {
		s.adaptByteLimit(int(s.byteLimit()), time.Second)
	}
	if want := int64(8 << 20); s.byteLimit() != want {
		t.Errorf("after fast polls: limit = %d bytes, want %d", s.byteLimit(), want)
	}

	s.adaptByteLimit(1, time.Hour)
	if s.byteLimit() < 1 {
		t.Error("limit is below one byte")
	}
}

// Tables that wait for Kafka keep their batches. The memory must stay bounded, and the others must still read.
func TestSharedBatchesFitTheirMemory(t *testing.T) {
	const window, tables = 4 << 20, 1000
	free := int64(window)
	for i := range tables {
		rows, bytes := shareOf(free, 2000, 2<<20)
		if rows == 0 || bytes == 0 || i == 0 && (rows != 2000 || bytes != 2<<20) {
			t.Fatalf("table %d may read %d rows and %d bytes", i, rows, bytes)
		}
		free -= 2*bytes + int64(rows)*rowOverhead
	}

	if perTable := (-free - window) / tables; perTable > 64<<10 {
		t.Errorf("each table holds %d bytes beyond twice the window", perTable)
	}
}
