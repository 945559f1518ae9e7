package harness

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"
)

// dropLimit is the timeout for dropping a database with its sessions and slots.
const dropLimit = 30 * time.Second

// Database is a fresh, empty database. It is dropped when the test ends, with its slots, its
// prepared transactions and whatever is still connected to it.
type Database struct {
	Server *Server
	Name   string

	cached struct { // connection cached by Text
		sync.Mutex
		conn *pgconn.PgConn
	}
}

// Database creates a database for the test, with optional CREATE DATABASE clauses.
func (s *Server) Database(t testing.TB, with ...string) *Database {
	t.Helper()
	db := &Database{Server: s, Name: Name(t)}
	if s.Major >= 15 {
		with = append(slices.Clip(with), "STRATEGY file_copy") // the default writes WAL, which all walsenders of the server must read
	}

	run(t, s.URL("postgres"), "CREATE DATABASE "+pgx.Identifier{db.Name}.Sanitize()+" "+strings.Join(with, " "))
	t.Cleanup(func() {
		if s.own != nil && !s.own.Running() {
			return // the test stopped its server; the data goes with it
		}
		ctx, cancel := context.WithTimeout(context.Background(), dropLimit)
		defer cancel()
		if err := db.drop(ctx); err != nil {
			t.Errorf("drop database %s: %v", db.Name, err)
		}
	})
	return db
}

// URL returns a DATABASE_URL that uses TCP.
func (db *Database) URL() string { return db.Server.URL(db.Name) }

// SocketURL returns a DATABASE_URL that uses the Unix socket.
func (db *Database) SocketURL() string { return db.Server.SocketURL(db.Name) }

// Connect opens a connection that is closed when the test ends.
func (db *Database) Connect(t testing.TB) *pgx.Conn {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), 10*time.Second)
	defer cancel()

	conn, err := pgx.Connect(ctx, db.URL())
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		ctx, cancel := context.WithTimeout(context.Background(), 5*time.Second)
		defer cancel()
		conn.Close(ctx) // may fail if the server is down
	})
	return conn
}

// Exec runs statements, separated by semicolons, on a connection of their own.
func (db *Database) Exec(t testing.TB, sql string) {
	t.Helper()
	run(t, db.URL(), sql)
}

// Text returns the first column of the first row, or "" for NULL. It reuses its connection, because
// tests poll with it and session startup would dominate the cost.
func (db *Database) Text(t testing.TB, sql string) string {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()

	db.cached.Lock()
	defer db.cached.Unlock()
	if conn := db.cached.conn; conn == nil || conn.Ping(ctx) != nil { // the server may have restarted
		db.cached.conn = open(ctx, t, db.URL())
		t.Cleanup(db.closeCached)
	}

	results := exec(ctx, t, db.cached.conn, sql)
	last := results[len(results)-1]
	if len(last.Rows) == 0 {
		t.Fatalf("%s: no rows", sql)
	}
	return string(last.Rows[0][0])
}

func (db *Database) closeCached() {
	db.cached.Lock()
	defer db.cached.Unlock()
	if db.cached.conn == nil {
		return
	}
	ctx, cancel := context.WithTimeout(context.Background(), 5*time.Second)
	defer cancel()
	db.cached.conn.Close(ctx) // may fail if the server is down
	db.cached.conn = nil
}

// Eventually polls every 50 ms until the query returns want. It fails the test if ctx ends first.
func (db *Database) Eventually(ctx context.Context, t testing.TB, want, sql string) {
	t.Helper()
	for {
		got := db.Text(t, sql)
		if got == want {
			return
		}
		select {
		case <-ctx.Done():
			t.Fatalf("%s: still %q, want %q: %v", sql, got, want, ctx.Err())
		case <-time.After(50 * time.Millisecond):
		}
	}
}

// run executes sql on a new connection. The simple protocol allows several statements at once.
func run(t testing.TB, url, sql string) []*pgconn.Result {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	conn := open(ctx, t, url)
	defer conn.Close(context.WithoutCancel(ctx))
	return exec(ctx, t, conn, sql)
}

func open(ctx context.Context, t testing.TB, url string) *pgconn.PgConn {
	t.Helper()
	conn, err := pgconn.Connect(ctx, url)
	if err != nil {
		t.Fatal(err)
	}
	return conn
}

func exec(ctx context.Context, t testing.TB, conn *pgconn.PgConn, sql string) []*pgconn.Result {
	t.Helper()
	results, err := conn.Exec(ctx, sql).ReadAll()
	if err != nil {
		t.Fatalf("%s: %v", sql, err)
	}
	return results
}

// DropRole drops a role with its objects and privileges in this database.
func (db *Database) DropRole(t testing.TB, role string) {
	t.Helper()
	ctx, cancel := context.WithTimeout(context.Background(), 10*time.Second)
	defer cancel()

	conn, err := pgx.Connect(ctx, db.URL())
	if err != nil {
		t.Error(err)
		return
	}
	defer conn.Close(ctx)

	quoted := pgx.Identifier{role}.Sanitize()
	if _, err := conn.PgConn().Exec(ctx, "DROP OWNED BY "+quoted+"; DROP ROLE "+quoted).ReadAll(); err != nil {
		t.Errorf("drop role %s: %v", role, err)
	}
}

func (db *Database) drop(ctx context.Context) error {
	conn, err := pgx.Connect(ctx, db.Server.URL("postgres"))
	if err != nil {
		return fmt.Errorf("connect: %w", err)
	}
	defer conn.Close(context.WithoutCancel(ctx))

	if err := db.rollBackPrepared(ctx, conn); err != nil {
		return err
	}

	// Block new sessions first, or a client could reconnect and acquire a slot again.
	if _, err := conn.Exec(ctx, "ALTER DATABASE "+pgx.Identifier{db.Name}.Sanitize()+" ALLOW_CONNECTIONS false"); err != nil {
		return fmt.Errorf("close it to new sessions: %w", err)
	}

	for {
		if _, err := conn.Exec(ctx, "SELECT pg_terminate_backend(pid) FROM pg_stat_activity WHERE datname = $1", db.Name); err != nil {
			return fmt.Errorf("end its sessions: %w", err)
		}

		_, err := conn.Exec(ctx, "SELECT pg_drop_replication_slot(slot_name) FROM pg_replication_slots WHERE database = $1", db.Name)
		if err == nil {
			break
		}

		var inUse *pgconn.PgError
		if !errors.As(err, &inUse) || inUse.Code != "55006" { // object_in_use: the walsender is still exiting
			return fmt.Errorf("drop its slots: %w", err)
		}

		select {
		case <-ctx.Done():
			return fmt.Errorf("drop its slots: %w", err)
		case <-time.After(10 * time.Millisecond):
		}
	}

	if _, err := conn.Exec(ctx, "DROP DATABASE "+pgx.Identifier{db.Name}.Sanitize()+" WITH (FORCE)"); err != nil {
		return fmt.Errorf("drop it: %w", err)
	}
	return nil
}

// rollBackPrepared rolls back prepared transactions, which would block DROP DATABASE and slot
// creation in all other tests.
func (db *Database) rollBackPrepared(ctx context.Context, admin *pgx.Conn) error {
	rows, err := admin.Query(ctx, "SELECT format('ROLLBACK PREPARED %L', gid) FROM pg_prepared_xacts WHERE database = $1", db.Name)
	if err != nil {
		return fmt.Errorf("look for prepared transactions: %w", err)
	}

	statements, err := pgx.CollectRows(rows, pgx.RowTo[string])
	if err != nil {
		return fmt.Errorf("look for prepared transactions: %w", err)
	}
	if len(statements) == 0 {
		return nil
	}

	conn, err := pgx.Connect(ctx, db.URL())
	if err != nil {
		return fmt.Errorf("connect: %w", err)
	}
	defer conn.Close(context.WithoutCancel(ctx))

	for _, sql := range statements {
		if _, err := conn.Exec(ctx, sql); err != nil {
			return fmt.Errorf("%s: %w", sql, err)
		}
	}
	return nil
}
