package replication

import (
	"encoding/json"
	"slices"

	"github.com/jackc/pgx/v5/pgtype"

	"walrelay/decoder"
	"walrelay/internal/engine/delivery"
	"walrelay/outbox"
)

var payloadTypes = []uint32{pgtype.JSONOID, pgtype.JSONBOID, pgtype.ByteaOID, pgtype.TextOID, pgtype.VarcharOID}

// checkTombstone keeps a migration that has left the payload column empty from turning an event into a tombstone.
// stored is the table's version of the streamed event, and values are its columns. It gets the streamed payload if there is
// one. Otherwise it is unpublishable if its payload may have been in another column.
func (l *lookup) checkTombstone(streamed, stored *outbox.Event, values [][]byte) *decoder.RowError {
	at, _ := decoder.Locate(l.rows.Columns(), l.outbox.Columns.Payload)
	if at < 0 || values[at] != nil {
		return nil
	}

	if streamed.Payload != nil {
		stored.Payload = streamed.Payload
		stored.PayloadType = streamed.PayloadType
		stored.Size += len(streamed.Payload)
		return nil
	}

	column := l.rows.Columns()[at].Name
	if l.wasTombstone(column) {
		return nil
	}
	return &decoder.RowError{RowID: stored.RowID, EventID: stored.ID, Column: column, Err: delivery.ErrPayloadUnknown}
}

// wasTombstone reports whether the streamed row is known to have no payload, in the given column or in a predecessor.
func (l *lookup) wasTombstone(column string) bool {
	var record map[string]*string
	if json.Unmarshal(l.record(), &record) != nil { // the row is oversized, or not UTF-8
		return false
	}
	if _, found := record[column]; found {
		return true
	}

	for name, value := range record {
		if value != nil && l.mayHaveHeldPayload(name) {
			return false
		}
	}
	return true
}

// mayHaveHeldPayload reports whether a column is gone, or has the type of a payload and no setting reads it.
func (l *lookup) mayHaveHeldPayload(name string) bool {
	named := func(c decoder.Column) bool { return c.Name == name }
	at := slices.IndexFunc(l.info.Columns, named)
	if at < 0 {
		return true
	}

	isStatus := slices.ContainsFunc(l.info.Model.DecoderOptions.Open, func(c decoder.Condition) bool { return c.Column == name })
	isRead := slices.ContainsFunc(l.rows.Columns(), named)
	return !isStatus && !isRead && slices.Contains(payloadTypes, l.info.Columns[at].TypeOID)
}
