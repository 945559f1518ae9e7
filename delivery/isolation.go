package delivery

import (
	"walrelay/checkpoint"
	"walrelay/sink"
)

// Isolation holds the rows of a batch that Kafka rejected without identifying the record. They are
// retried in small groups, then singly, to find it. An Isolation outlives sessions.
type Isolation struct {
	// IsRejection reports whether a produce error concerns the content of a batch. If it is nil,
	// Window.Resend is disabled.
	IsRejection func(error) bool

	copyRows   int // windows keep copies of this many more rows, and bisect instead of using groupSize
	rows       map[checkpoint.Row]struct{}
	groupSize  int     // how many of these rows are resent together
	firstBatch int     // groupSize after the first rejection of more rows than that; otherwise it is 1
	failed     *Window // the last window that failed
	cut        bool    // the last bisection ended at bisectionLimit
}

// NewIsolation returns an empty set.
func NewIsolation(g Guarantee) *Isolation {
	iso := &Isolation{firstBatch: g.IsolationBatch()}
	if !g.Transactional() {
		iso.IsRejection = func(err error) bool { return sink.Classify(err) == sink.Row }
	}
	return iso
}

// Start selects the unacknowledged rows of the failed window for resending in small groups. Call it
// between sessions, after Kafka has responded to every record.
func (iso *Isolation) Start() {
	tokens := iso.failed.Tracker.InFlightTokens()
	iso.groupSize = 1
	if !iso.failed.isolating && len(tokens) > iso.firstBatch { // a single group would cost a session, only to be rejected again
		iso.groupSize = iso.firstBatch
	}

	hadCopies := iso.failed.resend.isRejection != nil && iso.copyRows > 0
	iso.copyRows = copiedRows
	if hadCopies || iso.failed.isolating {
		iso.copyRows = 0 // bisection did not finish, for example because a topic is unavailable
	}

	iso.rows = make(map[checkpoint.Row]struct{})
	for _, token := range tokens {
		iso.rows[iso.failed.Tracker.Row(token)] = struct{}{}
	}
	iso.failed = nil
}
