package deadletter

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgtype"

	"walrelay/checkpoint"
	"walrelay/postgres"
	"walrelay/postgres/settle"
	"walrelay/postgres/table"
)

// Entry describes an open dead letter: one that is neither published nor discarded.
type Entry struct {
	Sequence      int64                   `json:"letter"` // increases in the order of writing
	EventID       string                  `json:"event_id"`
	RowID         rowID                   `json:"row"`
	AggregateType string                  `json:"aggregate_type"`
	AggregateID   string                  `json:"aggregate_id"`
	EventType     string                  `json:"event_type"`
	Key           *string                 `json:"key"`
	Reason        settle.DeadLetterReason `json:"reason"`
	Code          string                  `json:"code,omitempty"`
	Error         string                  `json:"error,omitempty"`
	Topic         string                  `json:"topic,omitempty"`
	Position      string                  `json:"position,omitempty"`
	Attempts      int                     `json:"attempts"`
	CreatedAt     time.Time               `json:"held_at"`
	TriedAt       time.Time               `json:"tried_at"`
	Request       string                  `json:"request,omitempty"`     // retry or discard, until a relay applies it
	BlockedBy     string                  `json:"behind,omitempty"`      // event id of the poison row that blocks it
	KeyUnknown    bool                    `json:"key_unknown,omitempty"` // the key cannot be read, so the row blocks all keys of its topic
}

// rowID is a row id in PostgreSQL's text format. Integer ids are encoded as JSON numbers.
type rowID string

func (id rowID) MarshalJSON() ([]byte, error) {
	if _, err := strconv.ParseInt(string(id), 10, 64); err == nil {
		return []byte(id), nil
	}
	return json.Marshal(string(id))
}

// Filter selects the open dead letters that match every field that is set. A list matches if any
// element does.
type Filter struct {
	Sequences      []int64
	EventIDs       []string
	Keys           []string
	AggregateTypes []string
	AggregateIDs   []string
	EventTypes     []string
	Topics         []string
	Reasons        []string
	Codes          []string
	Since, Until   time.Time // when the row was dead-lettered; Until is exclusive
	Limit          int       // 0 means no limit
}

// Empty reports whether no field other than Limit is set.
func (f *Filter) Empty() bool {
	_, args := f.where(new(Admin), "l", 0)
	return len(args) == 0
}

// where returns the SQL condition on the dead letter with an alias, and its arguments, which follow that many other parameters.
func (f *Filter) where(admin *Admin, alias string, others int) (string, []any) {
	c := admin.outbox.Columns
	text := func(column string) string { return "(" + admin.schema.displaySQL(alias, column) + ")" }
	event, eventType := admin.schema.eventIDColumn()

	all := []string{}
	args := []any{}
	add := func(condition string, arg any) {
		args = append(args, arg)
		all = append(all, fmt.Sprintf(condition, others+len(args)))
	}
	if f.Sequences != nil {
		add(alias+".letter = any($%d)", f.Sequences)
	}

	var keys []string
	for _, key := range f.Keys {
		keys = append(keys, string(admin.schema.KeyFormat.Stored([]byte(key))))
	}

	if f.EventIDs != nil {
		args = append(args, f.EventIDs)
		all = append(all, admin.schema.Keys.SecondaryKey.Operators.In(alias+"."+event, fmt.Sprintf("$%d::text[]::%s[]", others+len(args), eventType)))
	}

	for _, some := range []struct {
		column string
		values []string
	}{
		{alias + ".letter_key", keys}, {text(c.AggregateType), f.AggregateTypes}, {text(c.AggregateID), f.AggregateIDs}, {text(c.EventType), f.EventTypes},
		{alias + ".letter_topic", f.Topics}, {alias + ".letter_reason", f.Reasons}, {alias + ".letter_code", f.Codes},
	} {
		if some.values != nil {
			add(strings.ReplaceAll(some.column, "%", "%%")+" = any($%d::text[])", some.values)
		}
	}

	if !f.Since.IsZero() {
		add(alias+".letter_held_at >= $%d", f.Since)
	}
	if !f.Until.IsZero() {
		add(alias+".letter_held_at < $%d", f.Until)
	}

	return strings.Join(append(all, alias+".letter_done_at is null"), " and "), args
}

// Admin gives commands access to a dead-letter table. It owns a connection and is not safe for
// concurrent use.
type Admin struct {
	outbox    table.Outbox
	blockKeys bool
	conn      *pgx.Conn
	info      table.Info
	schema    Schema
	sawLeader bool // while waiting
}

// Open connects and checks the dead-letter table. blockKeys is true if RELAY_POISON_SCOPE is key.
func Open(ctx context.Context, o table.Outbox, blockKeys bool) (_ *Admin, err error) {
	o = *o.WithoutPublication()
	o.MessagePrefix = "" // a command writes no dead letters of messages

	admin := &Admin{outbox: o, blockKeys: blockKeys}
	admin.conn, err = postgres.Connect(ctx, o.Database, 0)
	if err != nil {
		return nil, err
	}

	admin.info, admin.schema, err = For(&o).requireSchema(ctx, admin.conn)
	if err != nil {
		return nil, errors.Join(err, admin.Close(ctx))
	}

	return admin, nil
}

// Close closes the connection.
func (a *Admin) Close(ctx context.Context) error { return a.conn.Close(context.WithoutCancel(ctx)) }

// Table returns the quoted name of the dead-letter table.
func (a *Admin) Table() string { return a.outbox.Table.DeadLetters().SQL() }

// EventIDColumn returns the quoted name of the event id column.
func (a *Admin) EventIDColumn() string {
	column, _ := a.schema.eventIDColumn()
	return column
}

// TopicColumn returns the unquoted name of the column that overrides the topic. The table may lack it.
func (a *Admin) TopicColumn() string { return a.outbox.Columns.Topic }

// PublishedAtColumn returns the unquoted name of the column in which the relay marks outbox rows. The table may lack it.
func (a *Admin) PublishedAtColumn() string { return a.outbox.Columns.PublishedAt }

// ErrInvalidID means that a value is invalid for the type of the event id column.
var ErrInvalidID = errors.New("is not an event id")

// CheckIDs returns an error that wraps ErrInvalidID for the first invalid event id.
func (a *Admin) CheckIDs(ctx context.Context, texts []string) error {
	column, typ := a.schema.eventIDColumn()
	for _, text := range texts {
		_, err := a.conn.PgConn().Exec(ctx, fmt.Sprintf("/* walrelay:value */ SELECT %s::%s", postgres.Literal(text), typ)).ReadAll()
		switch {
		case postgres.IsInvalidValue(err) && typ == "uuid":
			return fmt.Errorf("%q %w: write it as 0190b5f0-3c1e-7a52-8f7e-2b1d6c9a4e11", text, ErrInvalidID)
		case postgres.IsInvalidValue(err):
			return fmt.Errorf("%q %w: column %s of %s is of type %s", text, ErrInvalidID, column, a.Table(), typ)
		case err != nil:
			return fmt.Errorf("read an event id: %w", err)
		}
	}
	return nil
}

// Summary holds the totals of a set of dead letters.
type Summary struct {
	Rows, Keys int
	Oldest     *time.Time // nil if the set is empty
}

// Summarize returns the totals of the matching dead letters. It ignores f.Limit.
func (a *Admin) Summarize(ctx context.Context, f Filter) (s Summary, err error) {
	where, args := f.where(a, "l", 0)
	err = postgres.Prepared(ctx, a.conn, fmt.Sprintf(`select count(*), count(distinct letter_key collate "C"), min(letter_held_at) from %s l where %s`,
		a.Table(), where), args...).Scan(&s.Rows, &s.Keys, &s.Oldest)
	if err != nil {
		return s, fmt.Errorf("summarize %s: %w", a.Table(), err)
	}
	return s, nil
}

// Count returns the number of open dead letters.
func (a *Admin) Count(ctx context.Context) (int, error) { return For(&a.outbox).Count(ctx, a.conn) }

// Unpublished returns the number of pending outbox rows. It is unknown with RELAY_AFTER_PUBLISH=keep,
// with which published rows look the same.
func (a *Admin) Unpublished(ctx context.Context) (n int, known bool, err error) {
	if a.outbox.AfterPublish == checkpoint.Keep {
		return 0, false, nil
	}

	err = postgres.Prepared(ctx, a.conn, fmt.Sprintf("select count(*) from %s where %s", a.outbox.Table.SQL(), a.outbox.PendingSQL(a.info))).Scan(&n)
	if err != nil {
		return 0, false, fmt.Errorf("count the rows of %s: %w", a.outbox.Table, err)
	}
	return n, true, nil
}

// Field is a column of a dead-lettered row. A nil Value is NULL.
type Field struct {
	Name  string
	Value *string
}

// Row returns the columns of a dead letter in PostgreSQL's text format, as a retry would read them. The
// content of an invalid logical message, or the saved record of a deleted row, follows as letter_message.
func (a *Admin) Row(ctx context.Context, deadLetter int64) ([]Field, error) {
	ctx, done := postgres.WithTimeout(ctx)
	defer done()

	names, values := a.schema.shownColumns("l")
	results, err := a.conn.PgConn().Exec(ctx, fmt.Sprintf("select %s from %s l where letter = %d", strings.Join(values, ", "), a.Table(), deadLetter)).ReadAll()
	if err != nil {
		return nil, fmt.Errorf("read %s: %w", a.Table(), err)
	}
	if len(results) != 1 || len(results[0].Rows) != 1 {
		return nil, errors.New("the dead letter no longer exists: it has just been published or discarded")
	}

	var fields []Field
	for i, value := range results[0].Rows[0] {
		switch {
		case value != nil:
			fields = append(fields, Field{names[i], new(string(value))})
		case names[i] != shownMessage:
			fields = append(fields, Field{Name: names[i]})
		}
	}

	return fields, nil
}

const shownMessage = "letter_message"

// shownColumns returns the names and the expressions for Row: the dead letter's own columns, and then
// those that the outbox has gained.
func (s *Schema) shownColumns(alias string) (names, values []string) {
	shown := *s
	shown.DecoderOptions.ByteaPrefix = "" // a former bytea is shown in hexadecimal
	names = slices.Clone(s.own)

	s = &shown
	for _, name := range s.own {
		values = append(values, alias+"."+postgres.Ident(name)) // the simple query protocol returns every type as text
	}

	for _, c := range s.readableColumns() {
		if at := slices.Index(s.own, s.pairs[c.Name].Name); at >= 0 {
			value := s.valueSQL(alias, c.Name)
			if c.TypeOID == pgtype.ByteaOID { // text from before a change of the type stays readable
				value = "coalesce(" + printSQL(values[at]) + ", " + value + ")"
			}
			values[at] = value
		} else {
			names = append(names, c.Name)
			values = append(values, s.valueSQL(alias, c.Name))
		}
	}

	names = append(names, shownMessage)
	values = append(values, fmt.Sprintf("coalesce(%[1]s.letter_rest ->> 'message', %[1]s.letter_rest ->> 'record')", alias))

	return names, values
}
