package outbox

import (
	"errors"
	"fmt"
	"strings"

	"github.com/jackc/pgx/v5"
)

// Config names the table and its columns.
type Config struct {
	Table   string  `env:"OUTBOX_TABLE" envDefault:"public.outbox" doc:"The outbox table, as schema.table; one table per relay."`
	Columns Columns `envPrefix:"OUTBOX_COLUMN_"`

	Pending   string `env:"OUTBOX_PENDING" doc:"Predicate for pending rows, as comma-separated column=value pairs; the default is published_at IS NULL. Different columns are ANDed, repeated columns are ORed, and a bare name means IS NULL. Example: status=NEW,status=RETRY."`
	Published string `env:"OUTBOX_PUBLISHED" doc:"Values to write, in addition to published_at, after Kafka acknowledges a row, as comma-separated column=value pairs. now() is the time of the mark."`
}

// Columns are the names of the table's columns. The optional ones may be missing from the table.
type Columns struct {
	ID            string `env:"ID" envDefault:"id" doc:"Row id: a unique bigint, uuid or text by which rows are marked or deleted."`
	EventID       string `env:"EVENT_ID" envDefault:"event_id" doc:"Event id, by which consumers deduplicate: any type, published as text. - uses the row id."`
	AggregateType string `env:"AGGREGATE_TYPE" envDefault:"aggregate_type" doc:"Aggregate type: text; - if the table has none."`
	AggregateID   string `env:"AGGREGATE_ID" envDefault:"aggregate_id" doc:"Aggregate id: text, uuid or bigint; - if the table has none. It is the record key unless there is a partition key."`
	EventType     string `env:"EVENT_TYPE" envDefault:"event_type" doc:"Event type: text; - if the table has none."`
	Payload       string `env:"PAYLOAD" envDefault:"payload" doc:"Payload: jsonb, json, text or bytea; NULL is a tombstone. column.field selects a field of a JSON column, here and for the types, aggregate id, key, topic and headers."`
	Headers       string `env:"HEADERS" envDefault:"headers" doc:"Headers: a JSON object, in any type (optional)."`
	Topic         string `env:"TOPIC" envDefault:"topic" doc:"Topic chosen by the writer: text, may be NULL (optional)."`
	PartitionKey  string `env:"PARTITION_KEY" envDefault:"partition_key" doc:"Record key: text, or bytea, which is published byte for byte; if NULL, the aggregate id is used (optional)."`
	CreatedAt     string `env:"CREATED_AT" envDefault:"created_at" doc:"When the event happened: timestamptz (optional)."`
	PublishedAt   string `env:"PUBLISHED_AT" envDefault:"published_at" doc:"When the event was published: timestamptz; set by RELAY_AFTER_PUBLISH=mark."`
	Attempts      string `env:"ATTEMPTS" envDefault:"attempts" doc:"Number of times that the relay halted at the row: integer (optional; needs UPDATE)."`
	Error         string `env:"ERROR" envDefault:"error" doc:"Reason why the relay halted at the row: text (optional; needs UPDATE)."`
}

// Table is a schema-qualified table name, unquoted.
type Table struct{ Schema, Name string }

// ParseTable parses schema.table; the default schema is public. Names are case-sensitive and must
// not be quoted.
func ParseTable(s string) (Table, error) {
	schema, name, found := strings.Cut(s, ".")
	if !found {
		schema = "public"
		name = s
	}
	if schema == "" || name == "" || strings.ContainsAny(s, "\"\x00") || strings.Contains(name, ".") {
		return Table{}, fmt.Errorf("%q is not a table name: write schema.table, without quotes", s)
	}
	if len(schema) > 63 || len(name) > 63 {
		return Table{}, errors.New("a table or schema name is at most 63 bytes long")
	}
	return Table{schema, name}, nil
}

// SQL returns the name, quoted for use in a statement.
func (t Table) SQL() string { return pgx.Identifier{t.Schema, t.Name}.Sanitize() }

func (t Table) String() string { return t.Schema + "." + t.Name }
