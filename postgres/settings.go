package postgres

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"strconv"
	"strings"

	"github.com/jackc/pgx/v5/pgconn"

	"walrelay/postgres/searchpath"
)

// startupParameters are sent in the startup packet, because poolers and proxies accept them there.
// Most reject or silently drop any others.
var startupParameters = []string{"application_name", "client_encoding", "options", "replication"}

// keepalivesSQL lists the settings with which the server detects within a minute that an idle client has vanished. The
// system's default, which a reset_val of 0 selects, takes over two hours. Any other value is the user's and is kept.
const keepalivesSQL = `SELECT name, value
    FROM (VALUES ('tcp_keepalives_idle', '30'), ('tcp_keepalives_interval', '10'), ('tcp_keepalives_count', '3')) k (name, value)
    WHERE name OPERATOR(pg_catalog.=) ANY (SELECT p.name FROM pg_catalog.pg_settings p WHERE p.reset_val OPERATOR(pg_catalog.=) '0')`

// poolerRounds is how often checkNotShared compares the backends. If it missed a transaction pooler,
// the application's statements would run with the relay's search_path.
const poolerRounds = 5

// applySettingsAfterConnect moves all settings except startupParameters into a statement that runs
// after connecting, at the cost of one round trip. That statement also enables TCP keepalive and pins search_path; see searchpath.Pinned.
//
// Through a transaction pooler the settings would leak to other clients, so they are applied only
// after checking that the backend is not shared. A replication backend is never shared.
func applySettingsAfterConnect(cfg *pgconn.Config) {
	packet := make(map[string]string)
	later := make(map[string]string)
	for name, value := range cfg.RuntimeParams {
		if slices.Contains(startupParameters, strings.ToLower(name)) {
			packet[name] = value
		} else {
			later[name] = value
		}
	}

	if encoding, ok := packet["client_encoding"]; ok { // some proxies accept it but do not forward it
		later["client_encoding"] = encoding
	}

	cfg.RuntimeParams = packet
	other := cfg.Copy()
	other.ValidateConnect = nil
	dialSameHost(cfg, other)

	// Run pgx's target_session_attrs check last, because the settings affect whether the session is
	// read-only.
	validate := cfg.ValidateConnect
	cfg.ValidateConnect = func(ctx context.Context, conn *pgconn.PgConn) error {
		err := applySettings(ctx, conn, other, later)
		if err == nil && validate != nil {
			return validate(ctx, conn)
		}
		return err
	}
}

// applySettings applies the session settings, or fails if a pooler shares the backend with other
// clients. other is the configuration of a second connection, which is used to detect that.
func applySettings(ctx context.Context, conn *pgconn.PgConn, other *pgconn.Config, settings map[string]string) error {
	// On a direct connection the PID from the handshake is the backend's. Poolers invent one.
	reported := conn.PID()
	pid, err := applyIfBackend(ctx, conn, reported, settings)
	if err != nil {
		return err
	}
	if pid != reported {
		if err := applyThroughPooler(ctx, conn, other, pid, settings); err != nil {
			return err
		}
	}

	conn.CustomData()[pinnedKey] = true
	return nil
}

func applyThroughPooler(ctx context.Context, conn *pgconn.PgConn, other *pgconn.Config, pid uint32, settings map[string]string) error {
	if _, replication := other.RuntimeParams["replication"]; !replication {
		if err := checkNotShared(ctx, conn, other, pid); err != nil {
			return err
		}
	}

	now, err := applyIfBackend(ctx, conn, pid, settings)
	if err != nil {
		return err
	}
	if now != pid {
		return PoolerError(other)
	}

	return nil
}

// applyIfBackend applies the settings only if the backend has the given PID, and returns its actual
// PID. It runs before search_path is pinned, so it qualifies every name. The same statement then reads
// the serverState, on which a setting in DATABASE_URL therefore has an effect.
//
// A SQL_ASCII database can contain arbitrary bytes, so they are requested without conversion. With
// client_encoding=UTF8, one invalid row would fail the query and block all later rows.
func applyIfBackend(ctx context.Context, conn *pgconn.PgConn, pid uint32, settings map[string]string) (uint32, error) {
	values := []string{"(" + Literal(searchpath.UserSetting) + ", " + searchpath.UserSQL + ")"}
	for _, name := range slices.Sorted(maps.Keys(settings)) {
		value := settings[name]
		if strings.EqualFold(name, "search_path") { // from DATABASE_URL
			name = searchpath.UserSetting
		}
		values = append(values, "("+Literal(name)+", "+Literal(value)+")")
	}

	values = append(values, "('search_path', "+Literal(searchpath.Pinned)+")")
	pid, row, err := queryPID(ctx, conn, fmt.Sprintf(`/* walrelay:settings */
SELECT pg_catalog.pg_backend_pid(), (
  SELECT pg_catalog.count(pg_catalog.set_config(name, CASE WHEN name OPERATOR(pg_catalog.=) 'client_encoding'
           AND pg_catalog.current_setting('server_encoding') OPERATOR(pg_catalog.=) 'SQL_ASCII' THEN 'SQL_ASCII' ELSE value END, false))
  FROM (%s UNION ALL VALUES %s) s (name, value) WHERE pg_catalog.pg_backend_pid() OPERATOR(pg_catalog.=) %d
    AND (name OPERATOR(pg_catalog.<>) 'transaction_timeout' OR pg_catalog.current_setting('server_version_num')::int OPERATOR(pg_catalog.>=) 170000)),
  extract(epoch FROM pg_catalog.pg_postmaster_start_time()), pg_catalog.pg_is_in_recovery(), pg_catalog.current_setting('default_transaction_read_only'),
  pg_catalog.inet_client_port()`,
		keepalivesSQL, strings.Join(values, ", "), pid), 6)
	if err == nil {
		conn.CustomData()[serverKey] = serverState{
			started: string(row[2]), standby: string(row[3]) == "t", readOnly: string(row[4]) == "on", clientPort: string(row[5]),
		}
	}

	return pid, err
}

// checkNotShared detects a transaction pooler by testing whether a second client gets the backend of
// conn, or conn gets another one. Advisory locks, settings, LISTEN and prepared statements all need a
// dedicated backend. Other clients of a busy pooler can make one round pass by chance.
func checkNotShared(ctx context.Context, conn *pgconn.PgConn, other *pgconn.Config, pid uint32) error {
	second, err := pgconn.ConnectConfig(ctx, other)
	if err != nil {
		return fmt.Errorf("look for a pooler: %w", err)
	}
	defer second.Close(ctx)

	for range poolerRounds {
		for _, c := range []*pgconn.PgConn{second, conn, conn} { // twice, in case the pooler alternates between two backends
			got, _, err := queryPID(ctx, c, "/* walrelay:pid */ SELECT pg_catalog.pg_backend_pid()", 1)
			if err != nil {
				return err
			}
			if (got == pid) != (c == conn) {
				return PoolerError(other)
			}
		}
	}

	return nil
}

// queryPID runs a statement whose first column is pg_backend_pid(), and returns that value and the row.
func queryPID(ctx context.Context, conn *pgconn.PgConn, sql string, columns int) (uint32, [][]byte, error) {
	results, err := conn.Exec(ctx, sql).ReadAll()
	if err != nil {
		return 0, nil, err
	}
	if len(results) != 1 || len(results[0].Rows) != 1 || len(results[0].Rows[0]) != columns {
		return 0, nil, fmt.Errorf("read the backend PID: expected one row of %d columns", columns)
	}

	row := results[0].Rows[0]
	pid, err := strconv.ParseUint(string(row[0]), 10, 32)
	return uint32(pid), row, err
}

// PoolerError reports that the connection goes through a pooler that shares backends.
func PoolerError(cfg *pgconn.Config) error {
	return &FatalError{
		Reason: strings.Join(Addresses(cfg), " or ") +
			" is a pooler that shares server connections between clients (PgBouncer calls it transaction mode): the advisory lock cannot ensure a single leader",
		Remedy: "point DATABASE_URL directly at PostgreSQL, or at a pooler in session mode",
	}
}
