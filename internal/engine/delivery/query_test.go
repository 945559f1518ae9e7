package delivery

import (
	"testing"
	"time"
)

// Polls shrink on a slow connection, so that the lock can be verified between them, and grow back
// to the configured size on a fast one.
func TestBatchSizeAdaptsToBandwidth(t *testing.T) {
	s := &BatchTable{MaxBytes: 8 << 20}
	s.adaptByteLimit(8<<20, 4*PingInterval)
	if want := int64(1 << 20); s.byteLimit() != want {
		t.Errorf("after 8 MiB in %v: limit = %d bytes, want %d (transferred in half of %v)", 4*PingInterval, s.byteLimit(), want, PingInterval)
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
