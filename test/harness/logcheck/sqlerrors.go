// Package logcheck checks what a relay has logged, as text or as JSON.
package logcheck

import (
	"regexp"
	"slices"
	"strings"
	"sync"
	"testing"

	"github.com/jackc/pgerrcode"
)

// ownErrors lists the SQLSTATE codes that mean a bug in the relay's SQL or in its use of a connection. No outage, missing
// privilege or migration of a table causes them.
var ownErrors = []string{
	pgerrcode.ProtocolViolation, // such as the wrong number of parameters; PgBouncer uses it for its own errors
	pgerrcode.DuplicatePreparedStatement,
	pgerrcode.InvalidSQLStatementName,
	pgerrcode.DuplicateCursor,
	pgerrcode.InvalidCursorName,
	pgerrcode.ActiveSQLTransaction,
	pgerrcode.NoActiveSQLTransaction,
	pgerrcode.InFailedSQLTransaction,
	pgerrcode.SyntaxError,
	pgerrcode.UndefinedParameter,
	pgerrcode.AmbiguousParameter,
	pgerrcode.IndeterminateDatatype,
	pgerrcode.AmbiguousColumn,
	pgerrcode.AmbiguousAlias,
	pgerrcode.DuplicateAlias,
	pgerrcode.GroupingError,
	pgerrcode.WindowingError,
}

// sqlState matches the code in the text of a pgconn.PgError, and in the reason for a new session.
var sqlState = regexp.MustCompile(`(?:SQLSTATE |postgres_)([0-9A-Z]{5})\b`)

// allowed holds the declarations of AllowSQLError. They are never removed, because a log is checked by a cleanup function,
// which may run after any that AllowSQLError could register.
var allowed sync.Map

type allowance struct{ test, code string }

// AllowSQLError declares that a test and its subtests provoke an error that NoSQLErrors would report.
func AllowSQLError(t testing.TB, code string) { allowed.Store(allowance{t.Name(), code}, true) }

func isAllowed(test, code string) bool {
	for {
		if _, found := allowed.Load(allowance{test, code}); found {
			return true
		}

		parent := strings.LastIndexByte(test, '/')
		if parent < 0 {
			return false
		}
		test = test[:parent]
	}
}

// NoSQLErrors fails the test if the log has an SQL error that only the relay's code can cause. The next session often
// succeeds, so nothing else would notice it. The fixture calls NoSQLErrors for every relay and command that it starts.
func NoSQLErrors(t testing.TB, log string) {
	t.Helper()
	for line := range strings.Lines(log) {
		if !strings.Contains(line, "SQLSTATE ") && !strings.Contains(line, "postgres_") {
			continue // much faster than the pattern
		}

		for _, match := range sqlState.FindAllStringSubmatch(line, -1) {
			if code := match[1]; slices.Contains(ownErrors, code) && !isAllowed(t.Name(), code) {
				t.Errorf("walrelay has caused SQL error %s; if the test provokes it, call logcheck.AllowSQLError:\n%.2000s", code, line)
				return
			}
		}
	}
}
