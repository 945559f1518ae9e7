// Package statement hides from a session whether its connection is its own, or is shared by the
// sessions of many tables. It handles what would otherwise stay on the connection: settings and
// prepared statements. Users may not rely on this package.
package statement

import (
	"context"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"
)

// sharedKey is the key in PgConn.CustomData of a connection's *sharedState.
const sharedKey = "walrelay:shared"

// ShortLockTimeout limits how long a locked table can delay the other tables of a shared connection.
// Hundreds of tables may be locked at once, and their delays add up.
const ShortLockTimeout = "set lock_timeout = '5ms'"

// DefaultSettings undoes the settings of Configure that the queries of another table must not inherit.
const DefaultSettings = "set row_security = on; reset plan_cache_mode; reset enable_seqscan"

type sharedState struct {
	settings string // the argument of the last Configure
	cache    cache
}

// Share declares that the sessions of many tables use conn in turn.
func Share(conn *pgx.Conn) { conn.PgConn().CustomData()[sharedKey] = new(sharedState) }

// IsShared reports whether Share has been called for conn.
func IsShared(conn *pgx.Conn) bool { return shared(conn) != nil }

func shared(conn *pgx.Conn) *sharedState {
	state, _ := conn.PgConn().CustomData()[sharedKey].(*sharedState)
	return state
}

// Configure runs SET statements. A shared connection skips them if they are in effect, and always
// keeps its short lock_timeout.
func Configure(ctx context.Context, conn *pgx.Conn, settings string) error {
	state := shared(conn)
	if state == nil {
		return conn.PgConn().Exec(ctx, settings).Close()
	}
	if state.settings == settings {
		return nil
	}

	err := conn.PgConn().Exec(ctx, settings+"; "+ShortLockTimeout).Close()
	if err == nil {
		state.settings = settings
	}

	return err
}

// Settings returns the argument of the last Configure on a shared connection.
func Settings(conn *pgx.Conn) string { return shared(conn).settings }

// Prepared is a statement that a session runs for every batch.
type Prepared struct {
	conn      *pgx.Conn
	name, sql string
	cache     *cache // chooses the name instead, if conn is shared
}

// Prepare has PostgreSQL check a statement and keep it. A shared connection keeps only as many statements
// as its cache holds.
//
// A statement is identified by its text, because the stages of a session, such as the handover and the
// stream, prepare different versions of it on one connection.
func Prepare(ctx context.Context, conn *pgx.Conn, sql string) (Prepared, error) {
	if state := shared(conn); state != nil {
		return Prepared{conn: conn, sql: sql, cache: &state.cache}, state.cache.renew(ctx, conn.PgConn(), sql)
	}

	description, err := conn.Prepare(ctx, sql, sql) // pgx derives the name from a digest of the text
	if err != nil {
		return Prepared{}, err
	}
	return Prepared{conn: conn, name: description.Name, sql: sql}, nil
}

// Exec runs the statement. formats has the format codes of args, or is nil for text.
func (p Prepared) Exec(ctx context.Context, args [][]byte, formats []int16) *pgconn.ResultReader {
	name := p.name
	if p.cache != nil {
		name, _ = p.cache.lookUp(ctx, p.conn.PgConn(), p.sql) // ExecParams reports the error again
	}
	if name == "" {
		return p.conn.PgConn().ExecParams(ctx, p.sql, args, nil, formats, nil)
	}
	return p.conn.PgConn().ExecPrepared(ctx, name, args, formats, nil)
}

// Close deallocates the statement, also for any other Prepared with the same text and connection. It does
// nothing for the zero Prepared.
func (p Prepared) Close(ctx context.Context) error {
	if p.cache != nil {
		return p.cache.remove(ctx, p.conn.PgConn(), p.sql)
	}
	if p.name == "" {
		return nil
	}
	return p.conn.Deallocate(ctx, p.sql)
}
