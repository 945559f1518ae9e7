package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"

	"github.com/caarlos0/env/v11"

	"walrelay/migrations"
	"walrelay/outbox"
)

// shape describes an outbox table. The zero value is the table that walrelay creates.
type shape struct {
	name     string
	ids      string // definition of the row id column
	typ      string // type of the row id
	mark     string // definition of the status column
	settings map[string]string

	unindexed bool // omit the index for polling
	hot       bool // walrelay migrate up --hot
}

// shapes are common outbox designs. All have the columns that fill writes.
var shapes = []shape{
	{name: "uuid", typ: "uuid", ids: "id uuid PRIMARY KEY DEFAULT gen_random_uuid()", settings: map[string]string{"OUTBOX_COLUMN_EVENT_ID": "-"}},
	{name: "text with a status", typ: "text", ids: "id text PRIMARY KEY DEFAULT gen_random_uuid()::text", mark: "status text NOT NULL DEFAULT 'NEW'",
		settings: map[string]string{"OUTBOX_COLUMN_EVENT_ID": "-", "OUTBOX_PENDING": "status=NEW", "OUTBOX_PUBLISHED": "status=SENT"}},
	{name: "integer", typ: "integer", ids: "id integer PRIMARY KEY GENERATED ALWAYS AS IDENTITY", settings: map[string]string{"OUTBOX_COLUMN_EVENT_ID": "-"}},
	{name: "HOT updates", hot: true},
}

// formats are the ROUTER_FORMAT values that are compared with native.
var formats = []string{"debezium", "cloudevents", "cloudevents-json"}

const nativeTable, nativeFormat = "native table", "native format"

func (k shape) numbered() bool { return k.typ == "" || k.typ == "integer" }

// pending returns the SQL condition for an unpublished row.
func (k shape) pending() string {
	if k.mark != "" {
		return "status = 'NEW'"
	}
	return "published_at IS NULL"
}

// resetSQL returns a statement that makes every row pending again.
func (k shape) resetSQL() string {
	if k.mark != "" {
		return "UPDATE outbox SET status = 'NEW' WHERE status <> 'NEW'"
	}
	return "UPDATE outbox SET published_at = NULL WHERE published_at IS NOT NULL"
}

// create returns the DDL of the table and its polling index, or "" for the native table.
func (k shape) create() string {
	if k.ids == "" {
		return ""
	}
	order := "created_at"
	if k.numbered() {
		order = "id"
	}
	sql := fmt.Sprintf(`CREATE TABLE outbox (%s, aggregate_type text NOT NULL, aggregate_id text NOT NULL, event_type text NOT NULL, payload jsonb, headers jsonb,
		topic text, partition_key text, created_at timestamptz NOT NULL DEFAULT now(), %s)`, k.ids, cmp.Or(k.mark, "published_at timestamptz"))
	if !k.unindexed {
		sql += fmt.Sprintf("; CREATE INDEX ON outbox (%s) WHERE %s", order, k.pending())
	}
	return sql
}

// options returns the migration options for the table.
func (k shape) options() (migrations.Options, error) {
	var cfg outbox.Config
	settings := k.settings
	if settings == nil {
		settings = map[string]string{}
	}
	if err := env.ParseWithOptions(&cfg, env.Options{Environment: settings}); err != nil {
		return migrations.Options{}, err
	}
	table, err := outbox.ParseTable(cfg.Table)
	return migrations.Options{Table: table, Columns: cfg.Columns, Publication: publication, Pending: cfg.Pending, Published: cfg.Published, HOT: k.hot}, err
}

func (k shape) environ() []string {
	var all []string
	for name, value := range k.settings {
		all = append(all, name+"="+value)
	}
	return all
}

// tables compares each table shape with the native one, until the last row is marked.
func (b *bench) tables(ctx context.Context) error {
	for i, k := range shapes {
		if err := b.compareWithNative(ctx, i, k); err != nil {
			return fmt.Errorf("%s: %w", k.name, err)
		}
	}
	return nil
}

func (b *bench) compareWithNative(ctx context.Context, i int, k shape) (err error) {
	var both [2]*database
	for n, k := range []shape{{name: nativeTable}, k} {
		both[n], err = b.databaseOf(ctx, fmt.Sprintf("tables_%d_%d", i, n), k)
		if err == nil {
			defer func(d *database) { err = errors.Join(err, d.close()) }(both[n])
			err = both[n].backlog(ctx, b.rounds+1)
		}
		if err != nil {
			return err
		}
	}
	var all []drainResult // starts and ends with the native table
	for round := range b.rounds + 1 {
		for n, d := range both {
			if n == 1 && round == b.rounds {
				break
			}
			f, err := d.redrain(ctx, round)
			if err != nil {
				return err
			}
			d.logDrain(f)
			all = append(all, f)
		}
	}
	compareBy(all, nativeTable, func(f drainResult) float64 { return f.Settled })
	b.result.Tables = append(b.result.Tables, all...)
	b.result.recordRatios("drain of a table with "+k.name+" ÷ native, until marked", all, k.name)
	return err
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

// redrain makes every row pending and drains the backlog from the slot with the given number.
func (d *database) redrain(ctx context.Context, slotNumber int, env ...string) (drainResult, error) {
	if err := execute(ctx, d.adminURL(), d.shape.resetSQL(), "VACUUM outbox", "CHECKPOINT"); err != nil {
		return drainResult{}, err
	}
	f, err := d.drainWithRelay(ctx, trial{slot: fmt.Sprint("turn_", slotNumber), after: "mark", env: env}, d.rows)
	f.What = d.shape.name
	return f, err
}

// formats drains one backlog in each format, alternating with the native format.
func (b *bench) formats(ctx context.Context) (err error) {
	d, err := b.database(ctx, "formats")
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, d.close()) }()
	var trials []string
	for range b.rounds {
		for _, format := range formats {
			trials = append(trials, "native", format)
		}
	}
	trials = append(trials, "native")
	if err := d.backlog(ctx, len(trials)); err != nil {
		return err
	}
	var all []drainResult
	for n, format := range trials {
		f, err := d.drainWithRelay(ctx,
			trial{slot: fmt.Sprint("turn_", n), after: "keep", env: []string{"ROUTER_FORMAT=" + format, "ROUTER_TOPIC={service}.order.created"}}, d.rows)
		if err != nil {
			return fmt.Errorf("%s: %w", format, err)
		}
		f.What = format
		if format == "native" {
			f.What = nativeFormat
		}
		d.logDrain(f)
		all = append(all, f)
	}
	compareBy(all, nativeFormat, func(f drainResult) float64 { return f.Rate })
	b.result.Formats = all
	for _, format := range formats {
		b.result.recordRatios("drain in format "+format+" ÷ the native one, keep", all, format)
	}
	return nil
}
