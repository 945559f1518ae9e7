package outbox

import (
	"context"
	"database/sql"
	"fmt"
	"slices"
	"strconv"
	"strings"

	"github.com/caarlos0/env/v11"
	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"

	"walrelay/internal/rowstatus"
)

// Draft is an event to append. The table's defaults supply the row id and the creation time.
type Draft struct {
	ID                                    EventID // generated if zero
	AggregateType, AggregateID, EventType string  // required
	// Payload is the record value; nil is a tombstone. A string, json.RawMessage or []byte is written
	// unchanged, and any other value is marshalled to JSON (see Appender.Encoding). With pgx's simple
	// protocol, use []byte for a bytea column and for no other: it is sent hex-encoded, which a jsonb
	// column rejects and a text column stores, whereas bytea reads a string's backslashes as escapes.
	Payload      any
	Headers      map[string]string
	PartitionKey string // the record key, which can be any bytes if its column is bytea; the default is AggregateID
	Topic        string // if empty, the relay chooses the topic
}

// Appender writes events to the outbox table in the caller's transaction, so that they commit
// atomically with the changes that they describe. It is safe for concurrent use.
type Appender struct {
	*appenderConfig // a pointer keeps Appender comparable
}

type appenderConfig struct {
	table               Table
	columns             Columns
	statusColumns       []string                                             // the columns named in OUTBOX_PENDING
	statusValues        []any                                                // the values that make a new row pending
	inserts             [16]string                                           // INSERT statements, indexed by a bit set of the optional columns used, and hexKeyBit
	emitText, emitBytes string                                               // calls of outbox_emit, by the type of the payload
	marshal             func(any) ([]byte, error)                            // nil: json.Marshal
	inject              func(ctx context.Context, headers map[string]string) // nil: nothing is added to the headers
}

// PgxTx is the subset of pgx.Tx that Append uses.
type PgxTx interface {
	Exec(ctx context.Context, sql string, args ...any) (pgconn.CommandTag, error)
}

// SQLTx is the subset of *sql.Tx that AppendSQL uses.
type SQLTx interface {
	ExecContext(ctx context.Context, query string, args ...any) (sql.Result, error)
}

// NewAppender returns an Appender for the table that cfg describes. Empty fields have the relay's
// defaults. Each status column in cfg.Pending is set to its first value.
//
// The event id, aggregate type, aggregate id, event type and payload each need a column of their
// own, so NewAppender refuses "-" and column.field for them.
func NewAppender(cfg Config) (*Appender, error) {
	defaults := env.Options{Environment: map[string]string{}, SetDefaultsForZeroValuesOnly: true}
	if err := env.ParseWithOptions(&cfg, defaults); err != nil {
		return nil, err
	}

	table, err := ParseTable(cfg.Table)
	if err != nil {
		return nil, err
	}

	a := &Appender{&appenderConfig{table: table, columns: cfg.Columns}}
	if err := a.checkRequiredColumns(); err != nil {
		return nil, err
	}

	pending, err := rowstatus.Parse(cfg.Pending)
	if err != nil {
		return nil, fmt.Errorf("OUTBOX_PENDING: %w", err)
	}

	names := a.names()
	for _, c := range pending {
		if slices.Contains(names[:], c.Name) {
			continue // a mapped column, whose value comes from the Draft
		}

		var value any
		if c.Values[0] != nil {
			value = *c.Values[0]
		}

		a.statusColumns = append(a.statusColumns, c.Name)
		a.statusValues = append(a.statusValues, value)
	}

	for set := range a.inserts {
		a.inserts[set] = a.statement(set)
	}

	a.emitText = emitStatement(table, "text")
	a.emitBytes = emitStatement(table, "bytea")
	return a, nil
}

// Append writes one event in tx and returns its id. Lock the aggregate's row first to keep its
// events in order in polling mode, which publishes by row id instead of commit order.
func (a *Appender) Append(ctx context.Context, tx PgxTx, d Draft) (EventID, error) {
	return a.append(ctx, d, func(query string, args []any) error {
		_, err := tx.Exec(ctx, query, args...)
		return err
	})
}

// AppendSQL is Append for database/sql.
func (a *Appender) AppendSQL(ctx context.Context, tx SQLTx, d Draft) (EventID, error) {
	return a.append(ctx, d, func(query string, args []any) error {
		_, err := tx.ExecContext(ctx, query, args...)
		return err
	})
}

func (a *Appender) append(ctx context.Context, d Draft, exec func(query string, args []any) error) (EventID, error) {
	row, id, err := a.tableRow(d, a.trace(ctx))
	if err != nil {
		return EventID{}, fmt.Errorf("append event %q: %w", d.EventType, err)
	}

	row[payloadField] = payloadArgument(row[payloadField])
	err = exec(a.insert(row))
	if err != nil {
		return EventID{}, fmt.Errorf("append event %q: %w", d.EventType, err)
	}
	return id, nil
}

// hexKeyBit selects the INSERT statements that take the key in hexadecimal.
const hexKeyBit = 1 << 3

// insert returns the statement and arguments for a row. It omits unused optional columns, which the
// table may lack.
func (a *Appender) insert(row fields) (query string, args []any) {
	args = append(make([]any, 0, len(row)), row[:payloadField+1]...)
	set := 0
	if needsHex(row[keyField]) {
		set = hexKeyBit
		row[keyField] = hexKey(row[keyField])
	}

	for i, value := range row[payloadField+1:] {
		if value != nil {
			set |= 1 << i
			args = append(args, value)
		}
	}

	return a.inserts[set], append(args, a.statusValues...)
}

// statement builds the INSERT that includes the optional columns whose bits are in set.
func (a *Appender) statement(set int) string {
	var columns, params []string
	names := a.names()
	for i, name := range append(names[:], a.statusColumns...) {
		if i <= payloadField || i >= len(names) || set&(1<<(i-payloadField-1)) != 0 {
			columns = append(columns, pgx.Identifier{name}.Sanitize())
			param := "$" + strconv.Itoa(len(columns))
			if i == keyField && set&hexKeyBit != 0 {
				param = a.hexKeySQL(param)
			}
			params = append(params, param)
		}
	}
	return fmt.Sprintf("INSERT INTO %s (%s) VALUES (%s)", a.table.SQL(), strings.Join(columns, ", "), strings.Join(params, ", "))
}
