package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"strings"
	"time"

	"github.com/jackc/pgx/v5"

	"walrelay/migrations"
)

const publication = "walrelay"

// database is a migrated scratch database for one benchmark section.
type database struct {
	*bench
	name  string
	shape shape
	conn  *pgx.Conn

	messages bool // fill and single-event commits emit logical messages instead of inserting rows
}

func (b *bench) database(ctx context.Context, name string) (*database, error) {
	return b.databaseOf(ctx, name, shape{})
}

func (b *bench) databaseOf(ctx context.Context, name string, k shape) (d *database, err error) {
	if err := execute(ctx, b.pg.SocketURL("postgres"), "CREATE DATABASE "+name); err != nil {
		return nil, err
	}
	d = &database{bench: b, name: name, shape: k}
	d.conn, err = pgx.Connect(ctx, b.pg.SocketURL(name))
	if err != nil {
		return nil, fmt.Errorf("connect to database %s: %w", name, err)
	}
	if _, err := d.conn.Exec(ctx, k.create()); err != nil {
		return nil, fmt.Errorf("create the table of database %s: %w", name, err)
	}
	options, err := k.options()
	if err != nil {
		return nil, err
	}
	if _, err := migrations.Up(ctx, d.conn, options); err != nil {
		return nil, fmt.Errorf("migrate database %s: %w", name, err)
	}
	return d, d.createRole(ctx, relayRole, options)
}

// defaultOptions returns the migration options of the default outbox.
func defaultOptions() (migrations.Options, error) { return shape{}.options() }

// close drops the database and its slots, which releases their WAL.
func (d *database) close() error {
	ctx, cancel := context.WithTimeout(context.Background(), 30*time.Second)
	defer cancel()
	_, err := d.conn.Exec(ctx, `SELECT pg_terminate_backend(active_pid) FROM pg_replication_slots WHERE active AND database = current_database()`)
	for err == nil {
		var active bool
		err = d.conn.QueryRow(ctx, `SELECT coalesce(bool_or(active), false) FROM pg_replication_slots WHERE database = current_database()`).Scan(&active)
		if !active {
			break
		}
		time.Sleep(20 * time.Millisecond)
	}
	if err == nil {
		_, err = d.conn.Exec(ctx, `SELECT pg_drop_replication_slot(slot_name) FROM pg_replication_slots WHERE database = current_database()`)
	}
	err = errors.Join(err, d.conn.Close(ctx))
	if err == nil {
		err = execute(ctx, d.pg.SocketURL("postgres"), "DROP DATABASE "+d.name+" WITH (FORCE)", "CHECKPOINT")
	}
	if err != nil {
		return fmt.Errorf("drop database %s: %w", d.name, err)
	}
	return nil
}

func execute(ctx context.Context, url string, statements ...string) error {
	conn, err := pgx.Connect(ctx, url)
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

// slots creates replication slots, each of which receives all rows inserted afterwards.
func (d *database) slots(ctx context.Context, names ...string) error {
	for _, name := range names {
		if _, err := d.conn.Exec(ctx, "SELECT pg_create_logical_replication_slot($1, 'pgoutput')", d.slot(name)); err != nil {
			return fmt.Errorf("create slot %s: %w", d.slot(name), err)
		}
	}
	return nil
}

// slot prefixes name with the database, because slot names are cluster-wide.
func (d *database) slot(name string) string { return d.name + "_" + name }

// keySQL and payloadSQL generate event number n: about 300 bytes of jsonb, spread over 1,000 keys.
const keySQL = `'customer-' || n % 1000`

const payloadSQL = `jsonb_build_object(
  'order_id', n, 'customer', jsonb_build_object('id', 'customer-' || n % 1000, 'email', left(md5(n::text), 12) || '@example.org'),
  'lines', jsonb_build_array(
     jsonb_build_object('sku', left(md5((n * 7)::text), 8), 'quantity', n % 9 + 1, 'price', 19.90),
     jsonb_build_object('sku', left(md5((n * 11)::text), 8), 'quantity', n % 5 + 1, 'price', 4.50)),
  'currency', 'EUR', 'total', (n % 90000) / 100.0, 'placed_at', '2026-11-30T10:00:00Z', 'note', 'please ring twice')`

const insertSQL = `INSERT INTO outbox (aggregate_type, aggregate_id, event_type, topic, headers, payload)
SELECT 'order', ` + keySQL + `, 'OrderCreated', {topic}, {headers}, ` + payloadSQL + `
FROM generate_series({first}, {last}) n`

// overrides holds SQL expressions over the row number n for columns that default to NULL.
type overrides struct{ topic, headers string }

func insert(first, last string, by overrides) string {
	return strings.NewReplacer("{first}", first, "{last}", last, "{topic}", cmp.Or(by.topic, "NULL"),
		"{headers}", cmp.Or(by.headers, "NULL::jsonb")).Replace(insertSQL)
}

// fill generates a backlog on the server, perTransaction rows per commit, and logs its size.
func (d *database) fill(ctx context.Context, rows, perTransaction int, by overrides) error {
	began := time.Now()
	last := fmt.Sprintf("least(i + %d, %d)", perTransaction-1, rows)
	write, what, sample := insert("i", last, by), "rows", "SELECT payload FROM outbox LIMIT 1000"
	if d.messages {
		write, what = "PERFORM "+emitSQL(keySQL, payloadSQL)+" FROM generate_series(i, "+last+") n", "messages"
		sample = "SELECT " + payloadSQL + " AS payload FROM generate_series(1, 1000) n"
	}
	sql := fmt.Sprintf("DO $$ BEGIN FOR i IN 1..%d BY %d LOOP %s; COMMIT; END LOOP; END $$", rows, perTransaction, write)
	// The fill is not measured, so its commits need not wait for the disk.
	for _, statement := range []string{"SET synchronous_commit = off", sql, "RESET synchronous_commit", "VACUUM (ANALYZE) outbox", "CHECKPOINT"} {
		if _, err := d.conn.Exec(ctx, statement); err != nil {
			return fmt.Errorf("fill the backlog: %w", err)
		}
	}
	var payload float64
	var wal string
	err := d.conn.QueryRow(ctx, `SELECT (SELECT avg(octet_length(payload::text))::float8 FROM (`+sample+`) t),
		coalesce(pg_size_pretty(pg_wal_lsn_diff(pg_current_wal_lsn(), (SELECT min(confirmed_flush_lsn) FROM pg_replication_slots))), 'nothing')`).Scan(&payload, &wal)
	if err != nil {
		return fmt.Errorf("query the backlog size: %w", err)
	}
	d.logf("%d %s in transactions of %d, %.0f bytes of jsonb each, %s of WAL for a slot, in %.1f s",
		rows, what, perTransaction, payload, wal, time.Since(began).Seconds())
	return nil
}

// settled waits until row id is marked as published or deleted. The relay does that roughly oldest
// first, so callers pass the last row of a backlog.
func (d *database) settled(ctx context.Context, id, after string) (time.Time, error) {
	for {
		var open bool
		err := d.conn.QueryRow(ctx, fmt.Sprintf("SELECT EXISTS (SELECT FROM outbox WHERE id = $1::text::%s AND ($2 OR %s))",
			cmp.Or(d.shape.typ, "bigint"), d.shape.pending()), id, after == "delete").Scan(&open)
		if err != nil {
			return time.Time{}, fmt.Errorf("check whether row %s is pending: %w", id, err)
		}
		if !open {
			return time.Now(), nil
		}
		select {
		case <-ctx.Done():
			return time.Time{}, fmt.Errorf("row %s is still pending: %w", id, ctx.Err())
		case <-time.After(20 * time.Millisecond):
		}
	}
}

// lastRow returns the id of the newest row.
func (d *database) lastRow(ctx context.Context) (id string, err error) {
	sql := "SELECT max(id)::text FROM outbox"
	if !d.shape.numbered() {
		sql = "SELECT id::text FROM outbox ORDER BY created_at DESC, ctid DESC LIMIT 1"
	}
	if err := d.conn.QueryRow(ctx, sql).Scan(&id); err != nil {
		return "", fmt.Errorf("find the last row: %w", err)
	}
	return id, nil
}
