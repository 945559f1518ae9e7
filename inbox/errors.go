package inbox

import (
	"errors"
	"fmt"
	"regexp"
	"strconv"
	"strings"

	"github.com/jackc/pgerrcode"
)

// ErrWaits means that an earlier event with the same topic and key is dead-lettered. To preserve
// their order, this event must be dead-lettered too.
var ErrWaits = errors.New("an earlier event of its key is dead-lettered")

var (
	errNoID       = errors.New("it has no id: its record lacks the header event_id")
	errNoHandler  = errors.New("inbox: Consumer.Handle is nil: set it or HandleBatch")
	errConnClosed = errors.New("a single connection does not reconnect; use a pool")

	errServerChanged = errors.New("the database has been restarted, restored or replaced")
	errBatchFailed   = errors.New("the batch was rolled back")
)

// Permanent wraps an error of Consumer.Handle to say that trying again at once is pointless, as with
// a payload that cannot be parsed. The consumer dead-letters the event without using its remaining
// tries. It still retries the dead letter later, so that a corrected handler receives the event.
//
// The result has the message of err, and may be wrapped further. Permanent(nil) is nil.
func Permanent(err error) error {
	if err == nil {
		return nil
	}
	return permanentError{err}
}

type permanentError struct{ error }

func (e permanentError) Unwrap() error { return e.error }

// isPermanent reports whether a handler's error makes further tries pointless.
func isPermanent(err error) bool {
	_, permanent := errors.AsType[permanentError](err)
	return permanent || errors.Is(err, ErrWaits)
}

// panicError is a panic that was recovered from the handler.
type panicError struct{ value, stack string }

func (e panicError) Error() string { return "handler panicked: " + e.value }

// SQLSTATE codes with a special meaning for the inbox functions.
const (
	stateBlocked          = "WR001"
	stateOtherConsumer    = "WR002"
	stateUniqueKeyChanged = pgerrcode.InvalidColumnReference // no constraint matches ON CONFLICT
	stateRestoring        = pgerrcode.ObjectInUse
	classDataException    = "22"
)

const installHint = `install or upgrade the inbox functions: walrelay migrate inbox | psql "$DATABASE_URL"`

// sqlState returns the SQLSTATE of a server error from any PostgreSQL driver, or "".
func sqlState(err error) string {
	var server interface{ SQLState() string }
	if errors.As(err, &server) {
		return server.SQLState()
	}
	return ""
}

// explain adds ErrWaits or the fix to an error from an inbox function.
func explain(err error) error {
	switch sqlState(err) {
	case stateBlocked:
		return fmt.Errorf("%w (%w)", ErrWaits, err)
	case pgerrcode.UndefinedFunction, pgerrcode.InvalidSchemaName, stateUniqueKeyChanged:
		return fmt.Errorf("%w\n%s", err, installHint)
	case pgerrcode.InsufficientPrivilege:
		return fmt.Errorf("%w\ngrant the consumer's role EXECUTE on the inbox functions", err)
	}
	return err
}

var blockedByRow = regexp.MustCompile(`is dead-lettered in row (\d+)`)

// blockingRow returns the row id of the dead letter that has caused an ErrWaits. It reads the message,
// because drivers have no common way to return an error's other fields. An outdated inbox names no row.
func blockingRow(blocked error) (rowID int64, named bool) {
	match := blockedByRow.FindStringSubmatch(blocked.Error())
	if match == nil {
		return 0, false
	}
	rowID, err := strconv.ParseInt(match[1], 10, 64)
	return rowID, err == nil
}

// namesBlockedEvent reports whether the message of an ErrWaits is about the event id.
func namesBlockedEvent(message, id string) bool {
	return strings.Contains(message, "event "+id+" is blocked")
}

// refusal is the error of a statement that the server has rejected for another reason than an outage, a failover, a restore,
// a timeout or a conflict.
type refusal struct{ error }

func (r refusal) Unwrap() error { return r.error }

func isRefusal(err error) bool { return errors.As(err, new(refusal)) }

// markRefusal wraps the error of a statement if it is a refusal.
func markRefusal(err error) error {
	state := sqlState(err)
	switch state {
	case "", pgerrcode.ReadOnlySQLTransaction, pgerrcode.LockNotAvailable, stateRestoring:
		return err
	}
	if pgerrcode.IsOperatorIntervention(state) || pgerrcode.IsConnectionException(state) || pgerrcode.IsTransactionRollback(state) {
		return err
	}
	return refusal{err}
}

// isFatal reports whether the inbox is misconfigured or has lost its only connection, so that retrying cannot help.
func isFatal(err error) bool {
	switch sqlState(err) {
	case pgerrcode.UndefinedFunction, pgerrcode.InvalidSchemaName, stateUniqueKeyChanged, pgerrcode.InsufficientPrivilege, stateOtherConsumer:
		return true
	}
	return errors.Is(err, errNoHandler) || errors.Is(err, errConnClosed)
}

// isReadOnly reports whether err comes from a connection to a standby, or from one that began while the database was read-only.
func isReadOnly(err error) bool { return sqlState(err) == pgerrcode.ReadOnlySQLTransaction }

// isInvalidID reports whether a claim failed because the event's id is missing or cannot be stored.
func isInvalidID(err error) bool {
	return errors.Is(err, errNoID) || strings.HasPrefix(sqlState(err), classDataException)
}
