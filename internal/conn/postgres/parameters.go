package postgres

import (
	"errors"
	"fmt"
	"io/fs"
	"slices"
	"strings"

	"github.com/jackc/pgx/v5"
)

// ignoredParameters configure other drivers and their pools. PostgreSQL would reject them as
// unknown settings. The relay takes the schema from OUTBOX_TABLE.
var ignoredParameters = []string{
	"schema", "connection_limit", "pool_timeout", "socket_timeout", "pgbouncer", "statement_cache_size", // Prisma
	"pool", "checkout_timeout", "idle_timeout", "reaping_frequency", "prepared_statements", "advisory_locks", "encoding", // Rails
	"prepared_statement_cache_size", "async_fallback", // SQLAlchemy
	"currentSchema", "ApplicationName", "prepareThreshold", "preparedStatementCacheQueries", "reWriteBatchedInserts", "stringtype", // JDBC
	"socketTimeout", "loginTimeout", "tcpKeepAlive", "loadBalanceHosts", "hostRecheckSeconds",
	"keepalives", "keepalives_idle", "keepalives_interval", "keepalives_count", "fallback_application_name", // libpq; the relay sets these itself
}

// sslModes maps other drivers' ssl values to libpq's sslmode.
var sslModes = map[string]string{"true": "require", "1": "require", "no-verify": "require", "false": "disable", "0": "disable"}

// serverTypes maps JDBC's targetServerType to libpq's target_session_attrs; see also preferPrimary.
var serverTypes = map[string]string{
	"any": "any", "preferPrimary": "any", "primary": "primary", "master": "primary",
	"secondary": "standby", "slave": "standby", "preferSecondary": "prefer-standby", "preferSlave": "prefer-standby",
}

// libpqParameters converts a URL query to libpq name=value pairs, dropping ignoredParameters.
func libpqParameters(text string) ([]string, error) {
	var pairs []string
	for pair := range strings.SplitSeq(text, "&") {
		name, value, _ := strings.Cut(pair, "=")
		if pair == "" || slices.Contains(ignoredParameters, name) {
			continue
		}
		if name == "ssl" || name == "sslmode" {
			name, value = "sslmode", strings.ToLower(value)
			if mode, ok := sslModes[value]; ok {
				value = mode
			}
		}
		switch name {
		case "connectTimeout": // JDBC
			name = "connect_timeout"
		case "targetServerType":
			name, value = "target_session_attrs", serverTypes[value]
			if value == "" {
				return nil, errors.New("DATABASE_URL cannot be read: targetServerType has an invalid value: use primary")
			}
		}
		pairs = append(pairs, name+"="+value)
	}
	return pairs, nil
}

// parameterError identifies the parameter that pgx rejects in a well-formed URL. The error omits
// the value, which could be a misplaced password, but includes the cause of a file error.
func parameterError(pairs []string) error {
	if err := checkVariables("host=localhost"); err != nil {
		return err
	}
	for _, pair := range pairs {
		_, err := pgx.ParseConfig("postgres://localhost/?" + pair)
		if err == nil {
			continue
		}
		name, _, _ := strings.Cut(pair, "=")
		if file, ok := errors.AsType[*fs.PathError](err); ok {
			return fmt.Errorf("DATABASE_URL cannot be read: %s: %w", name, file.Err)
		}
		return fmt.Errorf("DATABASE_URL cannot be read: %s has an invalid value", name)
	}
	return errors.New("DATABASE_URL cannot be read: the port is not between 1 and 65535, or a %XX escape is invalid")
}
