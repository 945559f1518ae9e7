package reread

import (
	"cmp"
	"context"
	"encoding/json"
	"fmt"
	"slices"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgtype"

	"walrelay/decoder"
	"walrelay/delivery"
	"walrelay/internal/logonce"
	"walrelay/outbox"
	"walrelay/postgres"
)

// Outdated rereads the rows that predate a change of the table's columns.
type Outdated struct {
	reader
	record func() []byte
	logged logonce.Messages
}

// NewOutdated takes a function that encodes the current streamed row; see decoder.Decoder.TextRecord.
func NewOutdated(l *Lookup, record func() []byte) *Outdated {
	return &Outdated{reader: reader{Table: l.Table, lookup: l}, record: record}
}

// Refresh replaces the row with the table's version. It leaves the row unchanged if the table cannot provide it.
func (o *Outdated) Refresh(r *Row) error {
	o.logged.Info(o.Deps.Log, "rows in the slot differ from the table: publishing the table's version of those that still exist", "cause", "table_changed")
	if err := o.prepare(); err != nil {
		return err
	}

	keys := o.Info.Model.Keys
	id, secondary := r.ID.Keys()
	where := keys.MatchSQL("$1", "$2")
	args := [][]byte{[]byte(id), []byte(secondary)}
	switch {
	case id == "":
		return nil
	case !r.ID.IsComplete(): // the row was inserted before the event id column was added
		where = keys.ID.Operators.Equal(postgres.Ident(o.Outbox.Columns.ID), "$1")
		args = args[:1]
	case keys.ID == keys.SecondaryKey && o.Info.Model.IDArrayType() != "uuid[]" && r.Fault == nil:
		// The id may have been reused after TRUNCATE, so accept only a row that the streamed
		// transaction wrote.
		where += fmt.Sprintf(" AND xmin = '%d'::xid", r.XID)
	case o.Info.Model.ReusableIDs():
		where += fmt.Sprintf(" AND (xmin = '%d'::xid OR %s)", r.XID, o.Info.IDGeneration.IsCurrentSQL(r.ID.Generation()))
	}

	where += o.Outbox.GuardSQL("AND")
	var found [][][]byte
	err := o.lookup.Query(func(ctx context.Context, conn *pgx.Conn) error {
		result := conn.PgConn().ExecParams(ctx, "/* walrelay:reread */ "+o.selectSQL(where, 1), args, nil, nil, nil).Read()
		found = result.Rows
		return result.Err
	})
	switch {
	case postgres.IsPermissionDenied(err), postgres.IsUnsendableValue(err), err == nil && len(found) == 0:
		return nil
	case err != nil:
		return fmt.Errorf("read row %s from the table: %w", id, err)
	}

	// A row is no event if neither version is pending. One version does not show that: the migration may have
	// changed the values of the status, and the relay may have marked the row.
	pending := string(found[0][pendingColumn]) == "t"
	if r.Event.Published && !pending {
		r.Fault = nil
		return nil
	}

	ev, fault, err := o.decode(found[0])
	if err != nil {
		return err
	}
	if ev != nil && string(found[0][largeColumn]) != "t" {
		fault = cmp.Or(o.checkTombstone(ev, found[0][firstEventColumn:]), fault)
	}
	if ev != nil {
		r.Event = ev
		r.Fault = fault
	}

	return nil
}

var payloadTypes = []uint32{pgtype.JSONOID, pgtype.JSONBOID, pgtype.ByteaOID, pgtype.TextOID, pgtype.VarcharOID, pgtype.BPCharOID}

// checkTombstone keeps a migration that has left the payload column empty from turning an event into a tombstone.
// stored is the table's version of the streamed event, and values are its columns. It is unpublishable if its payload
// was in another column.
func (o *Outdated) checkTombstone(stored *outbox.Event, values [][]byte) *decoder.RowError {
	at, _ := decoder.Locate(o.rows.Columns(), o.Outbox.Columns.Payload)
	if at < 0 || values[at] != nil {
		return nil
	}

	column := o.rows.Columns()[at].Name
	if !o.hadFormerPayload(column) {
		return nil
	}

	for _, setting := range []string{o.Outbox.Columns.AggregateID, o.Outbox.Columns.PartitionKey} {
		if key, _ := decoder.Locate(o.rows.Columns(), setting); key == at {
			stored.KeyUnread = true
		}
	}
	return &decoder.RowError{RowID: stored.RowID, EventID: stored.ID, Column: column, Err: delivery.ErrPayloadUnknown}
}

// hadFormerPayload reports whether the streamed row predates the payload column, and has a value in every column that may
// have held its payload. A tombstone has a NULL in one of them, unless a setting has read that column by a JSON path.
func (o *Outdated) hadFormerPayload(column string) bool {
	var record map[string]*string
	if json.Unmarshal(o.record(), &record) != nil { // the row is oversized, or not UTF-8
		return false
	}
	if _, found := record[column]; found {
		return false
	}

	candidates := 0
	for name, value := range record {
		if !o.mayHaveHeldPayload(name) {
			continue
		}
		if value == nil {
			return false
		}
		candidates++
	}
	return candidates > 0
}

// mayHaveHeldPayload reports whether a column is gone, or has the type of a payload and is not used by the relay.
func (o *Outdated) mayHaveHeldPayload(name string) bool {
	named := func(c decoder.Column) bool { return c.Name == name }
	at := slices.IndexFunc(o.Info.Columns, named)
	if at < 0 {
		return true
	}

	used := name == o.Outbox.Columns.Error || slices.ContainsFunc(o.rows.Columns(), named)
	return !used && slices.Contains(payloadTypes, o.Info.Columns[at].TypeOID)
}
