// Package setup builds the table.Outbox that the settings describe. The relay and every command get
// theirs here, so that they agree on the table's rows, its slot and its publication.
// Users may not rely on this package.
package setup

import (
	"github.com/jackc/pgx/v5"

	"walrelay/checkpoint"
	"walrelay/outbox"
	"walrelay/postgres"
	"walrelay/postgres/shard"
	"walrelay/postgres/slot"
	"walrelay/postgres/table"
	"walrelay/router"
)

// Settings are the settings that concern the outbox table. A command gets them from config.Config.Setup.
type Settings struct {
	Database, URLFile string // DATABASE_URL, and the file that it was read from
	Outbox            outbox.Config
	AfterPublish      checkpoint.AfterPublish
	KeepDeadLetters   bool
	Router            router.Config
	Choices           table.Choices // without the service and the names of the table
	Templated         bool          // {schema} and {table} in Choices stand for those names

	RowLimit int  // bytes; also limits a value that the router expands. 0 is no limit.
	Encoded  bool // a value may be sent as Avro or Protobuf, which can be far smaller than its JSON

	Slot, Publication string // as configured; Outbox.Describe resolves default names
	MessagePrefix     string

	Shard   shard.ID // the zero value is the whole table
	OID     uint32   // if not 0, statements fail once the name belongs to another table
	Program table.Program
	Dial    postgres.DialFunc // nil uses the network

	readOnly bool // see ForReading
}

// LargestRecord is the highest KAFKA_MAX_MESSAGE_BYTES.
const LargestRecord = 64 << 20

// valueLimit returns the size above which the router stops building a value. Below it, the sink
// checks the record, and can report its exact size.
func (s Settings) valueLimit() int {
	if s.Encoded {
		return max(s.RowLimit, LargestRecord)
	}
	return s.RowLimit
}

// ForReading returns the settings for a command that only reads rows. Its role needs no privilege to change them.
func (s Settings) ForReading() Settings {
	s.readOnly = true
	return s
}

// Outbox returns the table without the columns that only the router needs. It suits the commands
// that build no record, which must work during an incident even if such a column is missing. It does
// not connect.
func Outbox(s Settings) (*table.Outbox, error) {
	o, err := table.NewOutbox(s.Database, s.Outbox, s.AfterPublish, s.Dial)
	if err != nil {
		return nil, err
	}
	postgres.ReloadCredentials(o.Database, s.URLFile)
	return s.complete(o), nil
}

// Routed is like Outbox, but also returns the router, and includes the columns that it needs.
func Routed(s Settings) (*table.Outbox, *router.Router, error) {
	o, err := Outbox(s)
	if err != nil {
		return nil, nil, err
	}

	r, err := router.NewForTable(s.Router, o.DatabaseName(), o.Table)
	if err != nil {
		return nil, nil, err
	}

	r.LimitExpansion(s.valueLimit())

	o.ExtraColumns = r.Columns()
	o.MissingColumn = r.Missing
	o.Service = r.Service()
	o.ServiceSet = s.Router.Service != ""
	o.Choices.Allows = r.Allows
	o.Choices.TypeIsTopic = r.TypeIsTopic
	return o, r, nil
}

// Connected is like Outbox for a caller that has a connection and a parsed name instead of
// s.Database and s.Outbox.Table.
func Connected(conn *pgx.Conn, name outbox.Table, s Settings) *table.Outbox {
	return s.complete(table.Outbox{Database: conn.Config(), Table: name, Columns: s.Outbox.Columns, AfterPublish: s.AfterPublish,
		Pending: s.Outbox.Pending, Published: s.Outbox.Published})
}

// Slots returns the manager of the slot and the publication of an outbox from this package.
func Slots(o *table.Outbox) *slot.Manager {
	return &slot.Manager{Outbox: o, Names: o.Names.(*slot.Names)}
}

func (s Settings) complete(o table.Outbox) *table.Outbox {
	o.Names = slot.NewShardNames(s.Slot, s.Publication, s.Shard)
	o.MessagePrefix = s.MessagePrefix
	o.Shard = s.Shard
	o.IgnoresPartitionKey = s.Router.Format == "debezium"
	o.OID = s.OID
	o.ReadOnly = s.readOnly
	o.Program = s.Program
	o.KeepsDeadLetters = s.KeepDeadLetters

	o.Choices = s.Choices
	o.Choices.Service = s.Router.ServiceOf(o.DatabaseName())
	if s.Templated {
		o.Choices.Schema = o.Table.Schema
		o.Choices.Table = o.Table.Name
	}
	return &o
}
