// Package table models the outbox table: how its rows are identified, ordered, recognised as pending
// and marked as published, and whether the relay's role may do that. Outbox holds the settings, and
// Info what they mean for the table as the catalog describes it. Users may not rely on this package.
package table

import (
	"cmp"
	"context"
	"fmt"

	"github.com/jackc/pgx/v5"

	"walrelay/checkpoint"
	"walrelay/outbox"
	"walrelay/postgres"
	"walrelay/postgres/shard"
)

// Outbox holds the settings of an outbox table.
type Outbox struct {
	Program // for advice about this table

	Database     *pgx.ConnConfig
	Table        outbox.Table
	OID          uint32 // if not 0, Table must be the name of this table; see GuardSQL
	Columns      outbox.Columns
	AfterPublish checkpoint.AfterPublish

	// ReadOnly is set if the caller changes no row. Describe and the checks then require nothing that
	// AfterPublish needs, such as a privilege or a column for marking.
	ReadOnly bool

	MinRangeRows int // see settle.Target; 0 selects the default

	Names StreamNames // resolved by Describe; the publication's row filter applies in every mode

	MessagePrefix    string // REPLICATION_MESSAGE_PREFIX
	KeepsDeadLetters bool   // RELAY_KEEP_DEAD_LETTERS

	Service    string // {service} in topic names; empty if they do not contain it
	ServiceSet bool   // Service is ROUTER_SERVICE, and not derived from DatabaseName
	Choices    Choices

	Shard               shard.ID // restricts the rows, the state and the advisory lock
	IgnoresPartitionKey bool     // the record format takes the key from the aggregate id only

	Pending, Published string                    // OUTBOX_PENDING and OUTBOX_PUBLISHED
	ExtraColumns       []string                  // columns that the router needs
	MissingColumn      func(column string) error // the error for a missing extra column; nil if optional

	floor *Floor // shared by the copies that polling and streaming use
}

// ChangesRows reports whether the caller marks or deletes published rows.
func (o *Outbox) ChangesRows() bool { return !o.ReadOnly && o.AfterPublish != checkpoint.Keep }

// MarksRows reports whether the caller marks published rows.
func (o *Outbox) MarksRows() bool { return !o.ReadOnly && o.AfterPublish == checkpoint.Mark }

// Program is the start of a suggested command, with the flags that select a table. Empty means "walrelay".
type Program string

// Command returns the command line that an operator should run.
func (p Program) Command(args string) string { return cmp.Or(string(p), "walrelay") + " " + args }

// RoleNameAdvice follows a suggestion of "migrate role". It cannot name the role, because the user of DATABASE_URL
// may be an administrator, or a name that only a pooler knows.
const RoleNameAdvice = "with --name if the relay's role is not walrelay"

// NewOutbox parses the database URL and the table name. The result is incomplete: use package setup.
func NewOutbox(database string, cfg outbox.Config, after checkpoint.AfterPublish, dial postgres.DialFunc) (Outbox, error) {
	db, err := postgres.ParseDatabase(database, dial)
	if err != nil {
		return Outbox{}, err
	}

	table, err := outbox.ParseTable(cfg.Table)
	if err != nil {
		return Outbox{}, fmt.Errorf("OUTBOX_TABLE: %w", err)
	}
	return Outbox{Database: db, Table: table, Columns: cfg.Columns, AfterPublish: after, Pending: cfg.Pending, Published: cfg.Published, floor: new(Floor)}, nil
}

// DatabaseName returns the name of the database in DATABASE_URL, which defaults to that of the user.
func (o *Outbox) DatabaseName() string { return cmp.Or(o.Database.Database, o.Database.User) }

// GuardSQL returns keyword, which is WHERE or AND, and a condition that raises an error unless Table
// is still the name of OID. It returns "" without an OID.
//
// Renaming a schema locks no table, so at any time the names of the outbox, its dead letters and its
// state may become another tenant's. The condition is evaluated once, after the statement's own names
// are resolved. A regclass literal would not do, because it may be resolved before them.
func (o *Outbox) GuardSQL(keyword string) string {
	if o.OID == 0 {
		return ""
	}
	return fmt.Sprintf(" %s (SELECT CASE to_regclass(%s)::oid WHEN %d::oid THEN 'true' ELSE %s END::boolean)",
		keyword, postgres.Literal(o.Table.SQL()), o.OID, postgres.Literal("table "+o.Table.String()+" was dropped or renamed"))
}

// StateTableName is the relay's state table, in the schema of the outbox.
const StateTableName = "walrelay_state"

// StreamNames provides the names of the slot and the publication. slot.Names implements it.
type StreamNames interface {
	// Resolve determines the names. Only the first successful call queries the server.
	Resolve(context.Context, *pgx.Conn, outbox.Table) error
	Slot() string
	Publication() string
	// TablePublication is the publication of the whole table, even for a shard.
	TablePublication() string
}

func (o *Outbox) publication() string {
	if o.Names == nil {
		return ""
	}
	return o.Names.TablePublication()
}

// WithoutPublication returns a copy that ignores the publication and its row filter. Reading the filter
// waits for a lock on the outbox, which work on the dead-letter table alone must not do.
func (o Outbox) WithoutPublication() *Outbox {
	o.Names = nil
	return &o
}

// ForShard returns a copy with another Shard. It keeps the Names, which slot.Manager.ForShard replaces too.
func (o Outbox) ForShard(id shard.ID) *Outbox {
	o.Shard = id
	return &o
}
