// Package postgres opens connections with fixed session settings, applies statement timeouts, and
// classifies errors. It knows nothing about the outbox. Users may not rely on this package.
package postgres

import (
	"context"
	"net"
	"strconv"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"
)

const (
	// ApplicationName identifies the relay's connections in pg_stat_activity.
	ApplicationName = "walrelay"

	// connectTimeout applies if DATABASE_URL sets no connect_timeout.
	connectTimeout = 10 * time.Second

	// statementTimeout is the statement_timeout of non-replication connections. It must allow for
	// marking or deleting 4000 published rows in one statement.
	statementTimeout = 30 * time.Second

	// responseTimeout is how much longer than statementTimeout the client waits. A proxy that has
	// lost its server can accept data and never respond, which TCP does not detect.
	responseTimeout = 5 * time.Second

	// lockTimeout bounds lock waits on an SQL connection. Since PostgreSQL 16, reading a
	// publication's definition opens the table, so a LOCK TABLE would otherwise block monitoring.
	lockTimeout = 2 * time.Second
)

// DialFunc opens a network connection.
type DialFunc func(ctx context.Context, network, addr string) (net.Conn, error)

// pinned overrides the defaults of the server, the database and the role in every session.
var pinned = map[string]string{
	// The text format of payloads, event ids and timestamps.
	"datestyle":          "ISO, YMD",
	"intervalstyle":      "postgres",
	"extra_float_digits": "1",
	"bytea_output":       "hex",
	"client_encoding":    "UTF8",
	"TimeZone":           "UTC",
	"application_name":   ApplicationName,

	// The meaning of statements.
	"standard_conforming_strings":   "on",
	"array_nulls":                   "on",
	"transform_null_equals":         "off",
	"xmloption":                     "content",
	"row_security":                  "on",
	"default_transaction_isolation": "read committed",

	// Settings that end a session. A walsender decodes each transaction, however large, in one of its own.
	"transaction_timeout":                 "0",
	"idle_in_transaction_session_timeout": "0",
	"exit_on_error":                       "off",

	// The relay logs a walsender's notices, such as the warning that it waits for a standby.
	"client_min_messages": "notice",
}

// keepAlive detects a dead peer on an idle connection within 20 seconds.
var keepAlive = net.KeepAliveConfig{Enable: true, Idle: 5 * time.Second, Interval: 5 * time.Second, Count: 3}

// Connect opens an SQL connection. idle is its idle_session_timeout; 0 disables the timeout.
func Connect(ctx context.Context, base *pgx.ConnConfig, idle time.Duration) (*pgx.Conn, error) {
	cfg := base.Copy()
	reloadRootCAs(&cfg.Config, base.ConnString())

	// The update that marks rows as published must be on the primary's disk before their LSN is
	// confirmed. It must not wait for synchronous standbys, because the relay's own replication
	// connection may count as one, and the relay would wait for itself.
	cfg.RuntimeParams["synchronous_commit"] = "local"
	cfg.RuntimeParams["jit"] = "off" // compiling a dead-letter query takes longer than running it
	cfg.RuntimeParams["statement_timeout"] = strconv.FormatInt(statementTimeout.Milliseconds(), 10)
	cfg.RuntimeParams["lock_timeout"] = strconv.FormatInt(lockTimeout.Milliseconds(), 10)
	cfg.RuntimeParams["idle_session_timeout"] = strconv.FormatInt(idle.Milliseconds(), 10)

	if idle > 0 { // a backend that is blocked while it sends a large result is not idle
		cfg.RuntimeParams["tcp_user_timeout"] = cfg.RuntimeParams["idle_session_timeout"]
	}

	return connectOrStandby(ctx, cfg)
}

// connect changes cfg.
func connect(ctx context.Context, cfg *pgx.ConnConfig) (*pgx.Conn, error) {
	applySettingsAfterConnect(&cfg.Config)
	return pgx.ConnectConfig(ctx, cfg)
}

// Close closes a connection, waiting at most a second for the server.
func Close(conn *pgconn.PgConn) {
	ctx, cancel := context.WithTimeout(context.Background(), time.Second)
	defer cancel()
	_ = conn.Close(ctx) // the socket is closed even if the Terminate message fails
}
