package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"strings"
	"time"

	"github.com/caarlos0/env/v11"
	"github.com/jackc/pgx/v5"

	"walrelay/migrations"
	"walrelay/outbox"
	"walrelay/test/harness/delay"
)

const publication = "walrelay"

// database is a migrated scratch database for one benchmark section.
type database struct {
	*bench
	name string
	conn *pgx.Conn

	shape shape
	proxy *delay.Proxy // if set, the peers connect through it

	messages bool   // fill and single-event commits emit logical messages instead of inserting rows
	large    bool   // single-event commits write 10 kB instead of 300 bytes
	padding  string // SQL that fill appends to each payload
}

// shape selects the layout of the outbox table and what else the database contains.
type shape struct {
	hot      bool   // walrelay migrate up --hot
	notify   bool   // walrelay migrate up --notify
	uuid     bool   // see uuidIDsSQL
	template string // the database to copy; empty for none
}

func (b *bench) database(ctx context.Context, name string) (*database, error) {
	return b.databaseOf(ctx, name, shape{})
}

func (b *bench) databaseOf(ctx context.Context, name string, k shape) (d *database, err error) {
	create := "CREATE DATABASE " + name
	if k.template != "" {
		create += " TEMPLATE " + k.template
		if b.binaries.Major >= 15 { // earlier versions always copy the files
			create += " STRATEGY FILE_COPY"
		}
	}
	if err := execute(ctx, b.pg.SocketURL("postgres"), create); err != nil {
		return nil, err
	}

	d = &database{bench: b, name: name, shape: k}
	d.conn, err = pgx.Connect(ctx, b.pg.SocketURL(name))
	if err != nil {
		return nil, fmt.Errorf("connect to database %s: %w", name, err)
	}

	options, err := defaultOptions()
	if err != nil {
		return nil, err
	}
	options.HOT = k.hot
	options.Notify = k.notify
	if _, err := migrations.Up(ctx, d.conn, options); err != nil {
		return nil, fmt.Errorf("migrate database %s: %w", name, err)
	}
	if k.uuid {
		if _, err := d.conn.Exec(ctx, uuidIDsSQL); err != nil {
			return nil, fmt.Errorf("change the ids of database %s: %w", name, err)
		}
	}
	return d, d.createRole(ctx, relayRole, options)
}

// uuidIDsSQL makes the row id a UUID, and orders the pending rows by their time. An id is a hash of the row's
// number, which scatters it like a random one, but lets database.settled find the last row.
const uuidIDsSQL = `CREATE SEQUENCE outbox_number;
	ALTER TABLE outbox DROP id;
	ALTER TABLE outbox ADD id uuid PRIMARY KEY DEFAULT md5(nextval('outbox_number')::text)::uuid;
	CREATE INDEX ON outbox (created_at) WHERE published_at IS NULL`

// defaultOptions returns the migration options of the default outbox.
func defaultOptions() (migrations.Options, error) {
	cfg, err := env.ParseAsWithOptions[outbox.Config](env.Options{Environment: map[string]string{}})
	if err != nil {
		return migrations.Options{}, err
	}
	table, err := outbox.ParseTable(cfg.Table)
	return migrations.Options{Table: table, Columns: cfg.Columns, Publication: publication, Pending: cfg.Pending, Published: cfg.Published}, err
}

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
SELECT 'order', {key}, 'OrderCreated', {topic}, {headers}, ` + payloadSQL + `{padding}
FROM generate_series({first}, {last}) n`

// overrides holds SQL expressions over the row number n for the key and for columns that default to NULL, and one
// to append to the payload's.
type overrides struct{ key, topic, headers, padding string }

func insert(first, last string, by overrides) string {
	return strings.NewReplacer("{first}", first, "{last}", last, "{key}", cmp.Or(by.key, keySQL), "{topic}", cmp.Or(by.topic, "NULL"),
		"{headers}", cmp.Or(by.headers, "NULL::jsonb"), "{padding}", by.padding).Replace(insertSQL)
}

// fill generates a backlog on the server, perTransaction rows per commit, and logs its size.
func (d *database) fill(ctx context.Context, rows, perTransaction int, by overrides) error {
	began := time.Now()
	by.padding = cmp.Or(d.padding, by.padding)
	last := fmt.Sprintf("least(i + %d, %d)", perTransaction-1, rows)
	write := insert("i", last, by)
	what := "rows"
	sample := "SELECT payload FROM outbox LIMIT 1000"
	if d.messages {
		write = "PERFORM " + emitSQL(keySQL, payloadSQL) + " FROM generate_series(i, " + last + ") n"
		what = "messages"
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
	value := "$1::text::bigint"
	if d.shape.uuid {
		value = "md5($1::text)::uuid"
	}

	for {
		var open bool
		err := d.conn.QueryRow(ctx, "SELECT EXISTS (SELECT FROM outbox WHERE id = "+value+" AND ($2 OR published_at IS NULL))",
			id, after == "delete").Scan(&open)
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
	if err := d.conn.QueryRow(ctx, "SELECT max(id)::text FROM outbox").Scan(&id); err != nil {
		return "", fmt.Errorf("find the last row: %w", err)
	}
	return id, nil
}

// backlog creates the given number of slots and then fills the table.
func (d *database) backlog(ctx context.Context, slots int) error {
	for n := range slots {
		if err := d.slots(ctx, fmt.Sprint("turn_", n)); err != nil {
			return err
		}
	}
	return d.fill(ctx, d.rows, perTransaction, overrides{})
}

// untilLimit bounds database.until.
const untilLimit = time.Minute

func (d *database) until(ctx context.Context, p *process, what, sql string) error {
	ctx, cancel := context.WithTimeout(ctx, untilLimit)
	defer cancel()
	for {
		var ok bool
		if err := d.conn.QueryRow(ctx, sql).Scan(&ok); err != nil {
			return fmt.Errorf("wait until %s: %w\n%s", what, errors.Join(err, p.checkRunning()), p.tail())
		}
		if ok {
			return nil
		}
		if err := sleepUntil(ctx, time.Now().Add(10*time.Millisecond)); err != nil {
			return fmt.Errorf("wait until %s: %w\n%s", what, err, p.tail())
		}
	}
}
