package delivery

import "errors"

// RestartError ends a session on purpose, although its connections work, so that the next session
// can adapt to a change.
type RestartError struct {
	Reason  string // the label in walrelay_reconnects_total
	Text    string
	Routine bool // the restart is part of normal operation, and is not reported as a failure
}

// Values of RestartError.Reason.
const (
	ReasonGap               = "wal_gap"
	ReasonProtocol          = "protocol"
	ReasonSchemaChanged     = "schema_changed"
	ReasonSubscriber        = "subscriber"
	ReasonYielded           = "yielded"
	ReasonAsked             = "asked"
	ReasonBackgroundRetry   = "released"
	ReasonTopicAvailability = "topic_availability"
	ReasonBlockedKeys       = "blocked_keys"
	ReasonStateUnlocked     = "state_unlocked"
	ReasonReshard           = "reshard"
	ReasonLeftKeep          = "left_keep"
)

// RestartReasons returns every value of RestartError.Reason.
func RestartReasons() []string {
	return []string{
		ReasonGap, ReasonProtocol, ReasonSchemaChanged, ReasonSubscriber, ReasonYielded, ReasonAsked,
		ReasonBackgroundRetry, ReasonTopicAvailability, ReasonBlockedKeys, ReasonStateUnlocked, ReasonReshard, ReasonLeftKeep,
	}
}

// ErrColumnsChanged ends a session whose description of the table is outdated.
var ErrColumnsChanged = &RestartError{Reason: ReasonSchemaChanged, Text: "the columns of the table have changed: inspecting it again"}

// The routine restarts.
var (
	// ErrOperatorRequest follows a pause, resume, retry or discard request. The next session applies
	// the request before it reads rows.
	ErrOperatorRequest = routine(ReasonAsked, "applying an operator request")

	// ErrBackgroundRetryFinished ends the diversion of the topics whose dead letters have been retried.
	ErrBackgroundRetryFinished = routine(ReasonBackgroundRetry, "restarting the session to complete the release of dead letters")

	// ErrDiversionOutdated follows a change of the unavailable topics.
	ErrDiversionOutdated = routine(ReasonTopicAvailability, "restarting the session because the availability of a topic has changed")

	// ErrBlockedKeysStale means that a key is blocked by a dead letter that was never written.
	ErrBlockedKeysStale = routine(ReasonBlockedKeys, "restarting the session to reload the blocked keys")

	// ErrDeadLettersDeleted is the result of a DeletionCheck.
	ErrDeadLettersDeleted = routine(ReasonBlockedKeys, "restarting the session because dead letters may have been deleted")

	// ErrTableChanged ends a session whose queries are outdated, as they are once the relay has created the publication.
	ErrTableChanged = routine(ReasonSchemaChanged, "restarting the session because the table or its publication has changed")

	// ErrStateUnlocked ends a session that began while walrelay_state was locked, and could
	// therefore never store its progress.
	ErrStateUnlocked = routine(ReasonStateUnlocked, "restarting the session because walrelay_state is no longer locked")

	// ErrKeptRowsMarked ends a session that has marked the rows that RELAY_AFTER_PUBLISH=keep has published.
	ErrKeptRowsMarked = routine(ReasonLeftKeep, "restarting the session after the change from RELAY_AFTER_PUBLISH=keep")

	// ErrCutover ends a stream at the LSN from which walrelay reshard assigns transactions to other
	// shards. It recurs until all earlier events are published.
	ErrCutover = routine(ReasonReshard, "the stream has reached the LSN at which the shard count changes")
)

func routine(reason, text string) *RestartError {
	return &RestartError{Reason: reason, Text: text, Routine: true}
}

func (e *RestartError) Error() string { return e.Text }

// RoutineRestart returns the routine restart that ended a session, or nil.
func RoutineRestart(err error) *RestartError {
	restart, ok := errors.AsType[*RestartError](err)
	if !ok || !restart.Routine {
		return nil
	}
	return restart
}

// A StreamError has ended a running stream. Unlike the error of a statement, it can lie in the WAL itself.
type StreamError struct {
	Err     error
	Version int // the server's server_version_num
}

func (e *StreamError) Error() string { return "stream: " + e.Err.Error() }
func (e *StreamError) Unwrap() error { return e.Err }
