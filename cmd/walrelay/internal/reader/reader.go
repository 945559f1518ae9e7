// Package reader gives audit and replay read-only access to an outbox table.
package reader

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"
	"github.com/jackc/pgx/v5/pgtype"

	"walrelay/cmd/walrelay/internal/cli"
	"walrelay/decoder"
	"walrelay/postgres"
	"walrelay/postgres/searchpath"
	"walrelay/postgres/state"
	"walrelay/postgres/table"
	"walrelay/postgres/tablecheck"
)

// Reader reads an outbox on its own read-only connection. It is used by one goroutine.
type Reader struct {
	Outbox *table.Outbox
	Conn   *pgx.Conn
	Server table.Info
	Rows   *decoder.Rows

	MessagePrefix string // of the outbox's logical messages, which have no rows; empty if none are recorded

	ID   string // the row id column, quoted
	Time string // the created_at column, or else published_at; empty if the table has neither

	borrowed bool // Conn belongs to the caller
}

// Open connects to a primary or a standby, and checks that the settings fit the table and its topics.
func Open(ctx context.Context, source *table.Outbox) (*Reader, error) {
	conn, err := postgres.Connect(ctx, source.Database, 0)
	if err != nil {
		return nil, err
	}

	rd := &Reader{Outbox: source, Conn: conn}
	if err := rd.prepare(ctx); err != nil {
		rd.Close()
		return nil, err
	}
	return rd, nil
}

// Borrow is like Open, but reads in the caller's transaction, which must be rolled back afterwards.
func Borrow(ctx context.Context, source *table.Outbox, conn *pgx.Conn) (*Reader, error) {
	rd := &Reader{Outbox: source, Conn: conn, borrowed: true}
	return rd, rd.prepare(ctx)
}

func (r *Reader) prepare(ctx context.Context) (err error) {
	ctx, done := postgres.WithTimeout(ctx)
	defer done()

	_, err = r.Conn.Exec(ctx, "SET default_transaction_read_only = on; SET jit = off")
	if err != nil {
		return fmt.Errorf("prepare to read: %w", err)
	}

	r.Server, err = r.Outbox.Describe(ctx, r.Conn)
	if err != nil {
		return err
	}

	messages, err := state.MessagesOf(r.Outbox).Read(ctx, r.Conn, r.Server)
	if err != nil {
		return err
	}

	r.MessagePrefix = messages.Prefix
	if r.Server.TableOID == 0 {
		_, err = tablecheck.Inspect(ctx, r.Conn, r.Outbox) // its error suggests existing tables
		return err
	}

	err = tablecheck.CheckTable(ctx, r.Conn, r.Outbox, r.Server)
	if err != nil {
		return err
	}

	if r.Server.RowSecurity {
		if err := r.Outbox.CheckVisible(ctx, r.Conn); err != nil {
			return err
		}
	}

	if !r.borrowed { // slot recover has checked it before changing the slot
		if err := state.CheckNaming(ctx, r.Conn, r.Outbox, r.Server); err != nil {
			return err
		}
	}

	r.Rows, err = decoder.NewRows(r.Outbox.Table, r.Outbox.Columns, r.Server.Columns, r.Server.Model.DecoderOptions)
	if err != nil {
		return &postgres.FatalError{Reason: err.Error()}
	}

	r.Rows.In(r.Server.Definition.Zone)
	r.ID = postgres.Ident(r.Server.Model.Keys.ID.Name)

	switch {
	case r.Server.HasColumn(r.Outbox.Columns.CreatedAt):
		r.Time = r.Outbox.Columns.CreatedAt
	case r.Server.HasPublishedAt:
		r.Time = r.Outbox.Columns.PublishedAt
	}

	return nil
}

// RowID returns a row id as a typed SQL literal.
func (r *Reader) RowID(id string) string { return postgres.Literal(id) + "::" + r.IDType() }

// IDType returns the SQL type of the row id.
func (r *Reader) IDType() string { return withoutLength(r.Server.Model.Keys.ID.Type) }

// IDOperators compares row ids.
func (r *Reader) IDOperators() searchpath.Operators { return r.Server.Model.Keys.ID.Operators }

// EventKey returns the quoted name, the type and the operators of the event id column, or else of the row id.
func (r *Reader) EventKey() (column, typ string, operators searchpath.Operators) {
	if name := r.Outbox.Columns.EventID; r.Server.HasColumn(name) && name != r.Outbox.Columns.ID {
		key := r.Server.Model.EventKey(name)
		return postgres.Ident(name), withoutLength(key.Type), key.Operators
	}
	return r.ID, r.IDType(), r.IDOperators()
}

// HasEventIndex reports whether the column of EventKey leads an index.
func (r *Reader) HasEventIndex() bool {
	if name := r.Outbox.Columns.EventID; r.Server.HasColumn(name) {
		return r.Server.IsIndexed(name)
	}
	return r.Server.IsIndexed(r.Outbox.Columns.ID)
}

// CheckValue returns a usage error if PostgreSQL cannot evaluate the typed literal that stands for a flag's value.
func (r *Reader) CheckValue(ctx context.Context, flag, literal string) error {
	_, err := postgres.QuerySimple(ctx, r.Conn.PgConn(), "/* walrelay:value */ select "+literal)
	if pg, _ := errors.AsType[*pgconn.PgError](err); postgres.IsInvalidValue(err) {
		return cli.Usagef("--%s: %s", flag, pg.Message)
	}
	return r.ReadError(err)
}

// withoutLength strips a type's length modifier. A cast to char(3) would truncate a longer value
// and match the wrong row.
func withoutLength(typ string) string {
	if strings.Contains(typ, `"`) { // a user-defined type
		return typ
	}

	name, rest, _ := strings.Cut(typ, "(")
	_, more, _ := strings.Cut(rest, ")")
	if name == "character" { // without a length, this means char(1)
		name = "bpchar"
	}
	return name + more
}

// NoTimeColumnError reports that rows cannot be selected by time.
func (r *Reader) NoTimeColumnError() error {
	remedy := "map the column with OUTBOX_COLUMN_CREATED_AT"
	if r.Outbox.Columns.CreatedAt != decoder.None {
		remedy += ", or add one for future rows:" + postgres.ShowSQL("ALTER TABLE %s ADD %s timestamptz, ALTER %[2]s SET DEFAULT clock_timestamp()",
			r.Outbox.Table.SQL(), postgres.Ident(r.Outbox.Columns.CreatedAt))
	}

	return &postgres.FatalError{
		Reason: fmt.Sprintf("table %s has no column %q to select rows by time", r.Outbox.Table, r.Outbox.Columns.CreatedAt),
		Remedy: remedy,
	}
}

// inZone converts an SQL time to or from the writers' local time, which a created_at column of type timestamp without
// time zone holds. published_at never does: the relay writes it in UTC.
func (r *Reader) inZone(moment string) string {
	at, _ := decoder.Locate(r.Server.Columns, r.Time)
	if at < 0 || !r.HasCreatedAt() || r.Server.Columns[at].TypeOID != pgtype.TimestampOID {
		return moment
	}
	return fmt.Sprintf("(%s at time zone %s)", moment, postgres.Literal(r.Server.Definition.Zone.String()))
}

// HasCreatedAt reports whether r.Time is the created_at column.
func (r *Reader) HasCreatedAt() bool { return r.Time == r.Outbox.Columns.CreatedAt }

// MarksLackZone reports whether published_at has the type timestamp without time zone.
func (r *Reader) MarksLackZone() bool {
	return r.Server.HasPublishedAt && r.Server.Column(r.Outbox.Columns.PublishedAt).TypeOID == pgtype.TimestampOID
}

// TimeLiteral returns at as an SQL expression whose comparison with column r.Time can use an index.
func (r *Reader) TimeLiteral(at time.Time) string {
	return r.inZone(postgres.Literal(at.UTC().Format(time.RFC3339Nano)) + "::timestamptz")
}

// noTimeSQL is NoTime as an SQL literal.
const noTimeSQL = "9223372036854775807"

// Micros returns an SQL expression for the time of a row alias, in Unix microseconds.
func (r *Reader) Micros(row string) string {
	if r.Time == "" {
		return noTimeSQL
	}
	return fmt.Sprintf("(case when isfinite(%[1]s) then floor(extract(epoch from %[1]s) * 1000000)::bigint when %[1]s < now() then 0 else %[2]s end)",
		r.timeOf(row), noTimeSQL)
}

// timeOf returns the column Time of a row alias, converted from local time if necessary.
func (r *Reader) timeOf(row string) string { return r.inZone(row + "." + postgres.Ident(r.Time)) }

// usedOnlyBy reports whether the given column mappings refer to a column and nothing else does.
func (r *Reader) usedOnlyBy(column string, mappings ...string) bool {
	uses := func(mappings []string) (n int) {
		for _, mapping := range mappings {
			if at, _ := decoder.Locate(r.Server.Columns, mapping); at >= 0 && r.Server.Columns[at].Name == column {
				n++
			}
		}
		return n
	}

	c := r.Outbox.Columns
	all := append([]string{c.ID, c.EventID, c.AggregateType, c.AggregateID, c.EventType, c.Topic, c.PartitionKey,
		c.CreatedAt, c.Payload, c.Headers, r.Server.Model.Keys.SecondaryKey.Name}, r.Outbox.ExtraColumns...)
	return uses(mappings) > 0 && uses(mappings) == uses(all)
}

// ReadError adds context, and the fix for a missing privilege, to a query error. It passes nil on.
func (r *Reader) ReadError(err error) error {
	switch {
	case err == nil:
		return nil
	case postgres.IsPermissionDenied(err):
		return r.Outbox.PrivilegeError("SELECT", err)
	}
	return fmt.Errorf("read table %s: %w", r.Outbox.Table, err)
}

// Close closes the connection that Open has made.
func (r *Reader) Close() {
	if !r.borrowed {
		postgres.Close(r.Conn.PgConn())
	}
}
