package postgres

import (
	"fmt"

	"github.com/jackc/pgerrcode"
	"github.com/jackc/pgx/v5/pgconn"

	"walrelay/postgres/pgbugs"
)

// firstStreamingVersion is the first release whose replication connections accept SQL that begins with a comment.
const firstStreamingVersion = 140002

// ServerVersion returns the server_version_num that the server has announced for a connection, or 0.
func ServerVersion(conn *pgconn.PgConn) int {
	return parseVersion(conn.ParameterStatus("server_version"))
}

// parseVersion reads a server_version such as "16.8 (Debian 16.8-1)" or "19beta1".
func parseVersion(text string) int {
	var major, minor int
	_, _ = fmt.Sscanf(text, "%d.%d", &major, &minor) // a missing part stays 0
	return major*10000 + minor
}

// explainRejectedSQL returns a *ModeError if the release explains the error of the first statement on a replication
// connection, and otherwise err. It does not go by the version alone, because a vendor's build can have the fix.
func explainRejectedSQL(version int, err error) error {
	if !HasCode(err, pgerrcode.SyntaxError) || version/10000 != 14 || version >= firstStreamingVersion {
		return err
	}

	return &ModeError{
		Cause:  CauseNoReplication,
		Reason: pgbugs.Name(version) + " rejects the relay's SQL on a replication connection, so streaming needs 14.2 or later",
		Remedy: pgbugs.UpgradeAdvice(version) + "; polling works with this release",
	}
}
