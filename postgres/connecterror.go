package postgres

import (
	"crypto/tls"
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/jackc/pgerrcode"
	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"
)

// explainConnectError converts a connection failure to a single-line error. It is a FatalError if an
// operator must fix the cause. Other errors can be retried.
func explainConnectError(cfg *pgx.ConnConfig, err error) error {
	if fatal, ok := errors.AsType[*FatalError](err); ok {
		return fatal // from the checks that run after connecting
	}
	if unmet := unmetRequirementError(cfg, err); unmet != nil {
		return unmet
	}

	pg, answered := errors.AsType[*pgconn.PgError](err)
	if !answered {
		if untrusted, ok := errors.AsType[*tls.CertificateVerificationError](err); ok {
			return &FatalError{
				Reason: "the certificate of PostgreSQL at " + hosts(cfg) + " cannot be trusted",
				Remedy: "set sslrootcert in DATABASE_URL (or PGSSLROOTCERT) to the CA certificate, and use a host name that the server certificate lists",
				Err:    authenticationError{untrusted},
			}
		}

		if rejected := notWritableError(cfg, err); rejected != nil {
			return rejected
		}

		return &unreachableError{"no connection to PostgreSQL at " + hosts(cfg) +
			" (" + causes(err) + "): check host, port and sslmode in DATABASE_URL, and that the server is running", err}
	}

	// With sslmode=prefer, pgx retries a rejected server without TLS, which pg_hba.conf may forbid.
	if rejected := notWritableError(cfg, err); rejected != nil && pg.Code == pgerrcode.InvalidAuthorizationSpecification {
		return rejected
	}

	// Report only the server's error, because pgconn's wrapper adds a line per address.
	switch pg.Code {
	case pgerrcode.InvalidPassword, pgerrcode.InvalidAuthorizationSpecification:
		return &FatalError{
			Reason: fmt.Sprintf("PostgreSQL at %s rejected authentication for user %q", hosts(cfg), cfg.User),
			Remedy: authenticationRemedy(cfg),
			Err:    authenticationError{pg},
		}
	case pgerrcode.InvalidCatalogName:
		return &FatalError{
			Reason: fmt.Sprintf("database %q does not exist at %s", cfg.Database, hosts(cfg)),
			Remedy: "set DATABASE_URL to the database that contains the outbox",
			Err:    pg,
		}
	case pgerrcode.InsufficientPrivilege:
		// The routine does not depend on lc_messages, but a proxy may omit it.
		if pg.Routine != "CheckMyDatabase" && !strings.HasPrefix(pg.Message, "permission denied for database") {
			return &FatalError{
				Reason: fmt.Sprintf("PostgreSQL at %s refuses the connection of role %q", hosts(cfg), cfg.User),
				Remedy: "if the error names a parameter or a role, remove that setting from DATABASE_URL or PGOPTIONS",
				Err:    pg,
			}
		}

		return &FatalError{
			Reason: fmt.Sprintf("role %q may not connect to database %q", cfg.User, cfg.Database),
			Remedy: ShowSQL("GRANT CONNECT ON DATABASE %s TO %s", pgx.Identifier{cfg.Database}.Sanitize(), pgx.Identifier{cfg.User}.Sanitize()),
			Err:    pg,
		}
	case pgerrcode.UndefinedObject: // unknown setting: the server predates PostgreSQL 14, or DATABASE_URL has a bad parameter
		return &FatalError{
			Reason: fmt.Sprintf("PostgreSQL at %s does not recognize a connection parameter", hosts(cfg)),
			Remedy: "walrelay needs PostgreSQL 14 or later; if the server is recent enough, remove the parameter from DATABASE_URL",
			Err:    pg,
		}
	}

	return &unreachableError{"no connection to PostgreSQL at " + hosts(cfg) + ": " + pg.Error(), err}
}

// requirements lists the parameters with which the client can reject a server's authentication.
// pgx exports no types for these errors, so each has the text that identifies it.
var requirements = []struct{ parameter, text, remedy string }{
	{"channel_binding", "channel binding required", "connect with TLS, give the role a SCRAM password, and use scram-sha-256 in pg_hba.conf"},
	{"require_auth", "require_auth check failed", "use that method in pg_hba.conf, and for scram-sha-256 give the role a SCRAM password"},
	{"sslcertmode", "sslcertmode check failed", "connect with TLS and sslcert, and set ssl_ca_file on the server"},
}

// unmetRequirementError explains err if a server did not authenticate as the client requires, and
// otherwise returns nil.
func unmetRequirementError(cfg *pgx.ConnConfig, err error) error {
	// With sslmode=prefer, pgx retries a busy or read-only server without TLS, which cannot meet the requirement.
	if pg, ok := errors.AsType[*pgconn.PgError](err); ok && pg.Code != pgerrcode.InvalidAuthorizationSpecification || notWritableError(cfg, err) != nil {
		return nil
	}

	for _, r := range requirements {
		if strings.Contains(err.Error(), r.text) {
			return &FatalError{
				Reason: fmt.Sprintf("PostgreSQL at %s does not offer user %q the authentication that %s requires", hosts(cfg), cfg.User, r.parameter),
				Remedy: "check that DATABASE_URL leads to the right server; then " + r.remedy,
				Err:    authenticationError{errors.New(causes(err))},
			}
		}
	}

	return nil
}

// notWritableError explains err if a server was rejected because it is a standby or read-only, and
// otherwise returns nil.
func notWritableError(cfg *pgx.ConnConfig, err error) error {
	var remedy string
	switch {
	case errors.Is(err, errReadOnly), errors.Is(err, pgconn.ErrReadOnlyConnection):
		remedy = ReadOnlyAdvice(cfg.User)
	case errors.Is(err, pgconn.ErrStandbyConnection):
		remedy = "point DATABASE_URL at the primary, or list all servers in it"
	default:
		return nil
	}
	return &unreachableError{"PostgreSQL at " + hosts(cfg) + " does not accept writes (" + causes(err) + "): " + remedy, err}
}

// unreachableError reports that the server is temporarily unreachable or refusing connections.
type unreachableError struct {
	text string
	err  error
}

func (e *unreachableError) Error() string { return e.text }
func (e *unreachableError) Unwrap() error { return e.err }

// causes joins the distinct root causes of err on one line. pgconn reports one per address.
func causes(err error) string {
	var all []string
	var collect func(error)
	collect = func(err error) {
		switch outer := err.(type) {
		case interface{ Unwrap() []error }:
			for _, inner := range outer.Unwrap() {
				collect(inner)
			}
			return
		case interface{ Unwrap() error }:
			if inner := outer.Unwrap(); inner != nil {
				collect(inner)
				return
			}
		}

		if text := err.Error(); !slices.Contains(all, text) {
			all = append(all, text)
		}
	}

	collect(err)
	return strings.Join(all, "; ")
}

// NoReplicationError explains an insufficient_privilege error from logical replication. Usually the
// role lacks the REPLICATION attribute.
func NoReplicationError(user string, err error) error {
	if pg, ok := errors.AsType[*pgconn.PgError](err); ok && pg.Routine == "StartupDecodingContext" {
		return &ModeError{Cause: CauseNoReplication, Reason: "the server does not allow the pgoutput plugin", Remedy: "add it to output_plugin_libraries", Err: err}
	}

	role := pgx.Identifier{user}.Sanitize()
	return &ModeError{
		Cause:  CauseNoReplication,
		Reason: fmt.Sprintf("role %q may not use replication", user),
		Remedy: "run as a superuser:" + ShowSQL("ALTER ROLE %s REPLICATION", role) +
			"(on RDS and Aurora, grant it rds_replication instead; walrelay's migrate role command prints a complete role)",
		Err: err,
	}
}

// Instructions for changing server settings. Most managed services do not allow ALTER SYSTEM, and
// some use their own parameter names.
var (
	WALLevelAdvice = "run" + ShowSQL("ALTER SYSTEM SET wal_level = logical") + "and restart PostgreSQL " +
		"(RDS and Aurora: rds.logical_replication = 1 in the parameter group; " +
		"Cloud SQL: the flag cloudsql.logical_decoding = on; Azure: the server parameter wal_level)"
	WALKeepSizeAdvice = ShowSQL("ALTER SYSTEM SET max_slot_wal_keep_size = '12GB'; SELECT pg_reload_conf()") +
		"(RDS and Aurora: 12288 in the parameter group; Cloud SQL: as a flag; CloudNativePG: in postgresql.parameters)"
)

// SupportsLogicalDecoding reports whether the server can create a logical slot. With
// wal_level=replica, PostgreSQL 19 enables logical decoding when the first such slot is created.
func SupportsLogicalDecoding(version int, walLevel string) bool {
	return walLevel == "logical" || version >= 190000 && walLevel == "replica"
}
