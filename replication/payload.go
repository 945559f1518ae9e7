package replication

import (
	"encoding/json"
	"slices"

	"github.com/jackc/pgx/v5/pgtype"

	"walrelay/decoder"
	"walrelay/delivery"
	"walrelay/outbox"
)

var payloadTypes = []uint32{pgtype.JSONOID, pgtype.JSONBOID, pgtype.ByteaOID, pgtype.TextOID, pgtype.VarcharOID, pgtype.BPCharOID}

// checkTombstone keeps a migration that has left the payload column empty from turning an event into a tombstone.
// stored is the table's version of the streamed event, and values are its columns. It is unpublishable if its payload
// was in another column.
func (l *lookup) checkTombstone(stored *outbox.Event, values [][]byte) *decoder.RowError {
	at, _ := decoder.Locate(l.rows.Columns(), l.outbox.Columns.Payload)
	if at < 0 || values[at] != nil {
		return nil
	}

	column := l.rows.Columns()[at].Name
	if !l.hadFormerPayload(column) {
		return nil
	}

	for _, setting := range []string{l.outbox.Columns.AggregateID, l.outbox.Columns.PartitionKey} {
		if key, _ := decoder.Locate(l.rows.Columns(), setting); key == at {
			stored.KeyUnread = true
		}
	}
	return &decoder.RowError{RowID: stored.RowID, EventID: stored.ID, Column: column, Err: delivery.ErrPayloadUnknown}
}

// hadFormerPayload reports whether the streamed row predates the payload column, and has a value in every column that may
// have held its payload. A tombstone has a NULL in one of them, unless a setting has read that column by a JSON path.
func (l *lookup) hadFormerPayload(column string) bool {
	var record map[string]*string
	if json.Unmarshal(l.record(), &record) != nil { // the row is oversized, or not UTF-8
		return false
	}
	if _, found := record[column]; found {
		return false
	}

	candidates := 0
	for name, value := range record {
		if !l.mayHaveHeldPayload(name) {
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
func (l *lookup) mayHaveHeldPayload(name string) bool {
	named := func(c decoder.Column) bool { return c.Name == name }
	at := slices.IndexFunc(l.info.Columns, named)
	if at < 0 {
		return true
	}

	used := name == l.outbox.Columns.Error || slices.ContainsFunc(l.rows.Columns(), named)
	return !used && slices.Contains(payloadTypes, l.info.Columns[at].TypeOID)
}
