package postgres

import (
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/jackc/pgerrcode"
	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"
)

// A ModeError reports that streaming or polling is unavailable, or would miss rows, until an
// operator acts. Remedy is the fix, and Cause is a metric label.
type ModeError struct {
	Cause     string
	Reason    string
	Remedy    string
	Err       error
	Transient bool // the cause may clear by itself, so RELAY_MODE=wal retries
}

// Values of ModeError.Cause.
const (
	CauseChildTable         = "child_table"         // the stream would omit the rows of a table that inherits from the outbox
	CauseEncoding           = "encoding"            // the slot holds text that cannot be converted to UTF-8
	CauseExistingRows       = "existing_rows"       // a new slot would not stream the pending rows
	CauseNoProgress         = "no_progress"         // every session fails at the same position
	CauseNoReplication      = "no_replication"      // the server refuses logical replication to this role
	CauseNoSlot             = "no_slot"             // max_replication_slots is reached
	CauseNoWalsender        = "no_walsender"        // max_wal_senders is reached
	CausePublication        = "publication"         // the publication is missing or unsuitable
	CauseRetainedWAL        = "retained_wal"        // the slot retains too much WAL and must be dropped at once
	CauseSlotGone           = "slot_gone"           // the slot was dropped after this process had streamed from it
	CauseSlotLost           = "slot_lost"           // the slot exists, but must be replaced
	CauseSlotTaken          = "slot_taken"          // the slot belongs to another outbox
	CauseSynchronousStandby = "synchronous_standby" // synchronous_standby_names matches the relay
	CauseUnlogged           = "unlogged"            // the table's rows do not reach the WAL
	CauseWALLevel           = "wal_level"           // the server cannot decode its WAL
)

func (e *ModeError) Error() string { return describe(e.Reason, e.Remedy, e.Err) }
func (e *ModeError) Unwrap() error { return e.Err }

// A FatalError is a problem in the configuration or the database that retrying cannot fix.
type FatalError struct {
	Reason string
	Remedy string
	Err    error
}

func (e *FatalError) Error() string { return describe(e.Reason, e.Remedy, e.Err) }
func (e *FatalError) Unwrap() error { return e.Err }

func describe(reason, remedy string, err error) string {
	if err != nil {
		reason = fmt.Sprintf("%s (%v)", reason, err)
	}
	if remedy == "" {
		return reason
	}
	return reason + ": " + remedy
}

// HasCode reports whether the server answered with one of these SQLSTATE codes, or a code in one of these classes.
func HasCode(err error, codes ...string) bool {
	pg, ok := errors.AsType[*pgconn.PgError](err)
	return ok && slices.ContainsFunc(codes, func(code string) bool { return strings.HasPrefix(pg.Code, code) })
}

// IsPermissionDenied reports whether a statement failed because the role lacks a privilege.
func IsPermissionDenied(err error) bool { return HasCode(err, pgerrcode.InsufficientPrivilege) }

// IsUnreadable reports whether a table or column is missing, or the role lacks a privilege on it.
func IsUnreadable(err error) bool {
	return HasCode(err, pgerrcode.UndefinedTable, pgerrcode.UndefinedColumn, pgerrcode.InsufficientPrivilege)
}

// IsRefused reports whether the server answered a statement with an error and the connection is
// still usable. A check that only produces a warning must not end the session in that case.
func IsRefused(conn *pgx.Conn, err error) bool {
	return errors.As(err, new(*pgconn.PgError)) && !conn.IsClosed()
}

// IsLockTimeout reports whether a statement timed out waiting for a lock.
func IsLockTimeout(err error) bool { return HasCode(err, pgerrcode.LockNotAvailable) }

// IsUnsendableValue reports whether the server failed to send a value because it cannot be
// converted to UTF-8 or is too large for one message.
func IsUnsendableValue(err error) bool {
	return HasCode(err, pgerrcode.CharacterNotInRepertoire, pgerrcode.UntranslatableCharacter, pgerrcode.ProgramLimitExceeded, pgerrcode.InternalError)
}

// IsAllocationTooLarge reports whether the server has exceeded its limit of 1 GB for one allocation. That error
// has no SQLSTATE of its own, but its message is never translated.
func IsAllocationTooLarge(err error) bool {
	pg, ok := errors.AsType[*pgconn.PgError](err)
	return ok && strings.HasPrefix(pg.Message, "invalid memory alloc request size")
}

// Problems is a list of errors that are reported together, one per line.
type Problems []error

func (p Problems) Error() string {
	if len(p) == 1 {
		return p[0].Error()
	}

	var out strings.Builder
	fmt.Fprintf(&out, "%d problems:", len(p))
	for _, err := range p {
		fmt.Fprintf(&out, "\n  %v", err)
	}
	return out.String()
}

func (p Problems) Unwrap() []error { return p }

// Join combines errors into Problems, flattening nested lists. It returns nil if all are nil.
func Join(errs ...error) error {
	var all Problems
	for _, err := range errs {
		if more, ok := errors.AsType[Problems](err); ok {
			all = append(all, more...)
		} else if err != nil {
			all = append(all, err)
		}
	}

	if len(all) == 0 {
		return nil
	}

	return all
}

// IsInvalidValue reports whether PostgreSQL rejected a value for its type: invalid syntax, a domain
// constraint or an unknown object name (SQLSTATE classes 22, 23 and 42).
func IsInvalidValue(err error) bool {
	return HasCode(err, ClassDataException, ClassIntegrityConstraint, ClassSyntaxOrAccessRule)
}

// IsTimeout reports whether a statement was cancelled or timed out waiting for a lock.
func IsTimeout(err error) bool {
	return HasCode(err, pgerrcode.QueryCanceled, pgerrcode.LockNotAvailable)
}

// IsShutdown reports whether the server terminated the backend, crashed, or is starting or
// stopping.
func IsShutdown(err error) bool {
	return HasCode(err, pgerrcode.AdminShutdown, pgerrcode.CrashShutdown, pgerrcode.CannotConnectNow)
}

// IsAnswer reports whether a running server has sent the error, and thereby refused a statement or a connection.
func IsAnswer(err error) bool { return errors.As(err, new(*pgconn.PgError)) && !IsShutdown(err) }
