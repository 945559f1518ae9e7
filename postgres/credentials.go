package postgres

import (
	"context"
	"errors"
	"net"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"

	"walrelay/internal/plain"
)

// refreshCredentials returns a hook that rereads the user and password, from the URL or libpq's
// password file, just before authentication. If reading fails, for example while a file is being
// replaced, the credentials from startup are used.
func refreshCredentials(db *pgx.ConnConfig, read func() (string, error)) connectHook {
	sign := iamHook(db)
	return func(ctx context.Context, cfg *pgconn.Config, conn net.Conn) (net.Conn, error) {
		if text, err := read(); err == nil {
			if now, err := ParseURL(text); err == nil {
				cfg.User = now.User
				cfg.Password = now.Password
			}
		}

		if sign != nil { // last, because the token names the user
			return sign(ctx, cfg, conn)
		}
		return conn, nil
	}
}

// connectHook runs between the TLS handshake and authentication.
type connectHook = func(context.Context, *pgconn.Config, net.Conn) (net.Conn, error)

// ReloadCredentials makes each new connection read the user and password from the URL in the file,
// so that they can be rotated while the relay runs. An empty path changes nothing.
func ReloadCredentials(db *pgx.ConnConfig, path string) {
	if path != "" {
		db.AfterNetConnect = refreshCredentials(db, func() (string, error) { return plain.ReadSecret(path) })
	}
}

// authenticationError is the cause of a FatalError that new credentials or certificates can fix.
type authenticationError struct{ err error }

func (e authenticationError) Error() string { return e.err.Error() }
func (e authenticationError) Unwrap() error { return e.err }

// IsAuthenticationFailure reports whether credentials were rejected or could not be obtained, or the
// server's certificate or authentication method is not trusted.
func IsAuthenticationFailure(err error) bool { return errors.As(err, new(authenticationError)) }

func authenticationRemedy(db *pgx.ConnConfig) string {
	if iamHook(db) != nil {
		return "allow rds-db:connect in the IAM policy, use the RDS endpoint as the host, and run" + ShowSQL("GRANT rds_iam TO %s", Ident(db.User))
	}
	return `check user and password in DATABASE_URL, and that pg_hba.conf has a line for this host (a "host replication" line is not needed)`
}

func replicationAuthenticationRemedy(db *pgx.ConnConfig) string {
	if iamHook(db) != nil {
		return "set rds.iam_auth_for_replication = 1 in the parameter group, and run" + ShowSQL("GRANT rds_replication TO %s", Ident(db.User))
	}
	return "allow replication connections to this database in pg_hba.conf and in any pooler"
}
