package postgres

import (
	"log/slog"
	"sync/atomic"
	"time"

	"walrelay/internal/logonce"
)

// Clock tracks the offset between the local clock and PostgreSQL's, so that latency can be measured
// from commit timestamps.
type Clock struct {
	offset atomic.Int64     // server time minus local time, in nanoseconds
	logged logonce.Messages // since the clocks last agreed
}

// skewWarning is the offset that triggers a warning, well below the hour at which Kafka rejects
// future timestamps.
const skewWarning = time.Minute

// Observe updates the offset from a server time that was read between before and after.
func (c *Clock) Observe(log *slog.Logger, before, server, after time.Time) {
	off := MinOffset(before, server, after)
	c.offset.Store(int64(off))

	if off.Abs() < skewWarning {
		c.logged.Reset()
		return
	}
	c.logged.Warn(log, "the clock of this machine differs from PostgreSQL's: Kafka rejects records that are more than an hour ahead",
		"here", after.UTC().Format(time.RFC3339), "postgresql", server.UTC().Format(time.RFC3339), "remedy", "synchronise the clocks with NTP")
}

// Since returns the time elapsed since a PostgreSQL timestamp.
func (c *Clock) Since(then time.Time) time.Duration {
	return max(0, time.Since(then)+time.Duration(c.offset.Load()))
}

// Now returns the server's time.
func (c *Clock) Now() time.Time { return time.Now().Round(0).Add(time.Duration(c.offset.Load())) }

// MinOffset returns the smallest offset that is consistent with the round trip.
func MinOffset(before, server, after time.Time) time.Duration {
	switch {
	case server.Before(before):
		return server.Sub(before)
	case server.After(after):
		return server.Sub(after)
	}
	return 0
}
