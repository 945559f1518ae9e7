package postgres

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"strconv"
	"time"

	"github.com/jackc/pgerrcode"
	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"

	"walrelay/postgres/walsender"
)

// ConnectReplication opens a logical replication connection, which also accepts SQL through the
// simple query protocol. It refuses a proxy that accepts the connection but cannot stream.
func ConnectReplication(ctx context.Context, db *pgx.ConnConfig, senderTimeout time.Duration, log *slog.Logger) (*pgconn.PgConn, error) {
	conn, err := ReconnectReplication(ctx, db, senderTimeout, log)
	if err != nil {
		return nil, err
	}

	if err := CheckNotPgpool(ctx, conn); err != nil {
		Close(conn)
		return nil, err
	}
	return conn, nil
}

// ReconnectReplication is ConnectReplication without CheckNotPgpool, for a periodic check that should leave the server's log clean.
func ReconnectReplication(ctx context.Context, db *pgx.ConnConfig, senderTimeout time.Duration, log *slog.Logger) (*pgconn.PgConn, error) {
	cfg := db.Config.Copy()
	reloadRootCAs(cfg, db.ConnString())
	cfg.DialFunc = walsender.Dialer(cfg.DialFunc)
	cfg.RuntimeParams["replication"] = "database"
	cfg.RuntimeParams["wal_sender_timeout"] = strconv.FormatInt(senderTimeout.Milliseconds(), 10)

	for _, timeout := range []string{"statement_timeout", "lock_timeout", "idle_session_timeout", "tcp_user_timeout"} {
		cfg.RuntimeParams[timeout] = "0" // a role's default could terminate the stream
	}

	cfg.RuntimeParams["synchronous_commit"] = "local" // this connection also writes the state table
	cfg.OnNotice = func(_ *pgconn.PgConn, n *pgconn.Notice) {
		log.Warn("notice from PostgreSQL", "severity", n.Severity, "message", n.Message, "detail", n.Detail)
	}
	applySettingsAfterConnect(cfg)
	configure := cfg.ValidateConnect
	cfg.ValidateConnect = func(ctx context.Context, conn *pgconn.PgConn) error {
		return explainRejectedSQL(ServerVersion(conn), configure(ctx, conn))
	}

	conn, err := pgconn.ConnectConfig(ctx, cfg)
	if err != nil && IsAuthenticationFailure(explainConnectError(db, err)) {
		// The password may have been rotated since the caller opened its SQL connection.
		sql, sqlErr := Connect(ctx, db, 0)
		if sqlErr != nil {
			return nil, sqlErr
		}
		Close(sql.PgConn())
		conn, err = pgconn.ConnectConfig(ctx, cfg)
	}
	if err != nil {
		return nil, replicationError(db, err)
	}

	return conn, nil
}

// replicationError explains a failed replication connection. An SQL connection has already
// succeeded, so an authentication failure here is specific to replication.
func replicationError(db *pgx.ConnConfig, err error) error {
	if explained, ok := errors.AsType[*ModeError](err); ok {
		return explained
	}

	pg, ok := errors.AsType[*pgconn.PgError](err)
	if !ok {
		return explainConnectError(db, err)
	}

	switch pg.Code {
	case pgerrcode.InsufficientPrivilege:
		return NoReplicationError(db.User, pg)
	case pgerrcode.InvalidAuthorizationSpecification, pgerrcode.InvalidPassword:
		return &ModeError{
			Cause:  CauseNoReplication,
			Reason: fmt.Sprintf("PostgreSQL accepts role %q for SQL, but not for replication", db.User),
			Remedy: replicationAuthenticationRemedy(db),
			Err:    pg,
		}
	case pgerrcode.TooManyConnections:
		return &ModeError{
			Transient: true,
			Cause:     CauseNoWalsender,
			Reason:    "the server has reached its limit of replication connections",
			Remedy:    "raise max_wal_senders, or stop a replication client that is no longer needed (see pg_stat_replication)",
			Err:       pg,
		}
	case pgerrcode.ProtocolViolation, pgerrcode.FeatureNotSupported, pgerrcode.SyntaxError:
		// PgBouncer uses 08P01 for all its errors, including a temporarily unavailable server.
		return &ModeError{
			Transient: pg.Code == pgerrcode.ProtocolViolation,
			Cause:     CauseNoReplication,
			Reason:    "the server at " + hosts(db) + " accepts SQL but not replication connections, so it is probably a pooler or a proxy",
			Remedy:    "point DATABASE_URL directly at PostgreSQL (PgBouncer supports replication since 1.23)",
			Err:       pg,
		}
	}

	return explainConnectError(db, err)
}

// ReplicationCommandError explains the failure of the first replication command. A proxy that drops
// unknown startup parameters opens an ordinary connection, on which the command is a syntax error.
func ReplicationCommandError(db *pgx.ConnConfig, err error) error {
	if HasCode(err, pgerrcode.SyntaxError) {
		return replicationError(db, err)
	}
	return err
}

// QuerySimple runs a statement through the simple query protocol, the only one that replication
// connections support. It returns the rows as text, with "" for NULL.
func QuerySimple(ctx context.Context, conn *pgconn.PgConn, sql string) ([][]string, error) {
	defer Reserve(conn)()

	ctx, done := WithTimeout(ctx)
	defer done()

	results, err := conn.Exec(ctx, sql).ReadAll()
	if err != nil {
		return nil, err
	}

	var rows [][]string
	for _, result := range results {
		for _, row := range result.Rows {
			values := make([]string, len(row))
			for i, v := range row {
				values[i] = string(v)
			}
			rows = append(rows, values)
		}
	}

	return rows, nil
}
