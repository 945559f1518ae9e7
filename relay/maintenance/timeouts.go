package maintenance

import (
	"fmt"
	"time"

	"walrelay/postgres"
)

const (
	timeoutTolerance = time.Hour // for so long, timeouts do not count as a failure

	// After maxSlowAttempts, a statement is tried only once per slowRetryInterval, since each attempt blocks the writers.
	maxSlowAttempts   = 3
	slowRetryInterval = 15 * time.Minute
)

// timeouts tracks the consecutive timeouts of creating partitions, or of dropping them. Times are the server's.
type timeouts struct {
	since   time.Time
	last    error
	slow    int // attempts that did not merely wait for a lock
	retryAt time.Time
}

// add records a timeout, and returns err.
func (t *timeouts) add(now time.Time, err error) error {
	if t.last == nil {
		t.since = now
	}
	t.last = err

	if !postgres.IsLockTimeout(err) {
		t.slow++
		if t.slow >= maxSlowAttempts {
			t.retryAt = now.Add(slowRetryInterval)
		}
	}
	return err
}

// postponed returns the last timeout if the next attempt is not due yet.
func (t *timeouts) postponed(now time.Time) error {
	if now.Before(t.retryAt) {
		return t.last
	}
	return nil
}

// failure takes the result of a round, and returns it unless it is a timeout that is still tolerated.
func (t *timeouts) failure(now time.Time, err error) error {
	if !postgres.IsTimeout(err) {
		*t = timeouts{}
	} else if now.Sub(t.since) < timeoutTolerance {
		return nil
	}
	return err
}

// inUseError explains that an action such as "drop partition p" did not get its lock.
func (p *partitions) inUseError(action string, err error) error {
	return &postgres.FatalError{
		Reason: fmt.Sprintf("cannot %s, because other transactions keep locks on table %s", action, p.outbox.Table),
		Remedy: "end the long ones among them, which this lists first:" + postgres.ShowSQL("SELECT pid, backend_type, application_name, xact_start "+
			"FROM pg_stat_activity WHERE pid IN (SELECT pid FROM pg_locks JOIN pg_partition_tree(%s) ON relid = relation) ORDER BY xact_start",
			postgres.Literal(p.outbox.Table.SQL())),
		Err: err,
	}
}
