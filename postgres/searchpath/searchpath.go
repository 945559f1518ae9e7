// Package searchpath keeps the functions and operators of an application out of walrelay's statements.
// Users may not rely on this package.
//
// Whoever can create a function or an operator in a schema on the search_path can overload a built-in
// one, and so run code as the role of any statement that uses the name. Every session therefore
// parses its statements with only pg_catalog on the path, and saves the path that it started with.
//
// Triggers and other code of the application still expect that path. A statement that can run them
// switches to it while it executes, which is after its own names are resolved. The switch ends with
// the transaction, so it covers deferred triggers, needs no round trip, and does not invalidate
// prepared statements.
package searchpath

import (
	"context"
	"fmt"
	"strings"

	"github.com/jackc/pgx/v5/pgconn"
)

const (
	// Pinned is the path of every session. pg_temp would come first if it were not listed.
	Pinned = "pg_catalog, pg_temp"

	// UserSetting is the setting in which a session keeps the application's path.
	UserSetting = "walrelay.search_path"

	// UserSQL is the application's path, whether or not the session is pinned. It is safe on any path.
	UserSQL = "CASE WHEN pg_catalog.current_setting('" + UserSetting + "', true) OPERATOR(pg_catalog.<>) '' " +
		"THEN pg_catalog.current_setting('" + UserSetting + "') ELSE pg_catalog.current_setting('search_path') END"

	// SetUserSQL is an expression that switches to the application's path until the transaction ends.
	//
	// It also turns on row_security. A session may have turned that off so that a policy on the relay's tables raises an
	// error, which would also affect any table that a trigger uses. The statement itself was planned before the switch,
	// and its locks keep the policies of its tables from changing for the rest of the transaction.
	SetUserSQL = "pg_catalog.concat(pg_catalog.set_config('search_path', " + UserSQL + ", true), pg_catalog.set_config('row_security', 'on', true))"

	// RepinSQL runs the deferred triggers and switches back to the pinned path, for a transaction that continues.
	RepinSQL = "SET CONSTRAINTS ALL IMMEDIATE; SET LOCAL search_path = " + Pinned
)

// WithUserPath makes a SELECT, which must have no OFFSET, execute with the application's path.
// PostgreSQL evaluates OFFSET before any other part, including data-modifying WITH queries and their
// statement triggers. In a transaction block, call Repin afterwards.
func WithUserPath(query string) string {
	return query + "\nOFFSET 0 * length(" + SetUserSQL + ")"
}

// WriteSQL is WithUserPath for an INSERT, UPDATE or DELETE without RETURNING. The result has an empty
// row for each row written, and begins with the statement's tag.
func WriteSQL(change string) string {
	tag := ""
	if strings.HasPrefix(change, "/*") {
		tag, change, _ = strings.Cut(change, "*/")
		tag += "*/ "
	}
	return WithUserPath(tag + "WITH written AS (" + change + " RETURNING 1) SELECT FROM written")
}

// Repin ends the effect of WithUserPath in a transaction block. Otherwise it does nothing.
func Repin(ctx context.Context, conn *pgconn.PgConn) error {
	if conn.TxStatus() != 'T' {
		return nil
	}
	return conn.Exec(ctx, RepinSQL).Close()
}

// ForEventTriggers makes DDL, sent as one simple query outside a transaction block, run with the
// application's path. PostgreSQL resolves the names in DDL while it executes, so the statements must
// contain no expression and no unqualified table or type.
func ForEventTriggers(ddl string) string {
	return "/* walrelay:user-path */ SELECT " + SetUserSQL + "; " + ddl
}

// PinnedBlock returns one statement that runs a script with the pinned path in any session, and leaves the
// session's path as it was. A SET before and after the script could reach other clients of a pooler.
func PinnedBlock(script string) string {
	return fmt.Sprintf(`do %[1]s
declare
  walrelay_path constant pg_catalog.text := pg_catalog.current_setting('search_path');
begin
-- Use built-in functions and operators even if another schema overloads them.
perform pg_catalog.set_config('search_path', '%[2]s', true);

%[3]s

perform pg_catalog.set_config('search_path', walrelay_path, true);
end
%[1]s;
`, DollarQuote("script", script), Pinned, strings.TrimSpace(script))
}

// DollarQuote returns $tag$, with underscores appended to the tag if a name in the body could end that quote.
func DollarQuote(tag, body string) string {
	for strings.Contains(body, "$"+tag) {
		tag += "_"
	}
	return "$" + tag + "$"
}
