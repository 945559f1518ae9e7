package decoder

import (
	"cmp"
	"fmt"

	"github.com/jackc/pgx/v5/pgtype"

	"walrelay/outbox"
)

// mapping identifies an event field to which an OUTBOX_COLUMN_* setting maps a column.
type mapping uint8

const (
	colID mapping = iota
	colEventID
	colAggregateType
	colAggregateID
	colEventType
	colPayload
	colHeaders
	colTopic
	colPartitionKey
	colCreatedAt
	colPublishedAt
	colCount

	lastNotNull = colEventType // this and the preceding fields must not be NULL; see nullable
)

// pgType groups the PostgreSQL types that are decoded in the same way.
type pgType uint8

const (
	typeOther pgType = iota // any other built-in type
	typeText                // also varchar, bpchar and name
	typeUser                // user-defined; read as text, which is correct for enums and citext
	typeInt2
	typeInt4
	typeInt8
	typeUUID
	typeJSON
	typeJSONB
	typeBytea
	typeTimestamp
	typeTimestamptz
)

// typeSet has a bit per pgType.
type typeSet uint16

func setOf(types ...pgType) typeSet {
	var s typeSet
	for _, t := range types {
		s |= 1 << t
	}
	return s
}

func (s typeSet) has(t pgType) bool { return s&(1<<t) != 0 }

// requirement describes the columns that can be mapped to an event field.
type requirement struct {
	variable string
	required bool // the column must exist
	noPath   bool // a JSON path is not allowed
	fits     typeSet
	want     string // description of fits, for errors
}

// requirementOf returns the requirement for an event field.
func requirementOf(r mapping) requirement {
	const keyWant = "text, varchar, char, uuid, bigint, integer, an enum or a domain over one of them"
	text := setOf(typeText, typeUser)
	key := text | setOf(typeUUID, typeInt8, typeInt4, typeInt2)
	time := setOf(typeTimestamptz, typeTimestamp)
	switch r {
	case colID:
		return requirement{"OUTBOX_COLUMN_ID", true, true, key, "bigint, integer, smallint, uuid, text, varchar or char"}
	case colEventID:
		return requirement{"OUTBOX_COLUMN_EVENT_ID", true, true, ^typeSet(0), "uuid, text or any other type"}
	case colAggregateType:
		return requirement{"OUTBOX_COLUMN_AGGREGATE_TYPE", true, false, key, keyWant}
	case colAggregateID:
		return requirement{"OUTBOX_COLUMN_AGGREGATE_ID", true, false, key | setOf(typeBytea), "bytea, " + keyWant}
	case colEventType:
		return requirement{"OUTBOX_COLUMN_EVENT_TYPE", true, false, key, keyWant}
	case colPayload:
		return requirement{"OUTBOX_COLUMN_PAYLOAD", true, false, text | setOf(typeJSONB, typeJSON, typeBytea), "jsonb, json, text, varchar or bytea"}
	case colHeaders:
		return requirement{"OUTBOX_COLUMN_HEADERS", false, false, text | setOf(typeJSONB, typeJSON, typeBytea), "jsonb, json, or text or bytea that holds JSON"}
	case colTopic:
		return requirement{"OUTBOX_COLUMN_TOPIC", false, false, key, keyWant}
	case colPartitionKey:
		return requirement{"OUTBOX_COLUMN_PARTITION_KEY", false, false, key | setOf(typeBytea), "bytea, " + keyWant}
	case colCreatedAt:
		return requirement{"OUTBOX_COLUMN_CREATED_AT", false, true, time, "timestamptz (or timestamp, taken in the database's time zone)"}
	default:
		return requirement{"OUTBOX_COLUMN_PUBLISHED_AT", false, true, time, "timestamptz or timestamp"}
	}
}

func mappedNames(c outbox.Columns) [colCount]string {
	return [colCount]string{
		colID:            c.ID,
		colEventID:       c.EventID,
		colAggregateType: c.AggregateType,
		colAggregateID:   c.AggregateID,
		colEventType:     c.EventType,
		colPayload:       c.Payload,
		colHeaders:       c.Headers,
		colTopic:         c.Topic,
		colPartitionKey:  c.PartitionKey,
		colCreatedAt:     c.CreatedAt,
		colPublishedAt:   c.PublishedAt,
	}
}

// firstUnfixedOID is PostgreSQL's FirstGenbkiObjectId. Lower type OIDs are the same on every
// server; pgoutput sends a Type message for all others.
const firstUnfixedOID = 10000

// typeOf resolves a column's type. A domain comes with a Type message that names its base type.
func (d *Decoder) typeOf(oid uint32) pgType {
	if oid < firstUnfixedOID {
		return typeByOID(oid)
	}

	name, isDomain := d.types[oid]
	if !isDomain {
		return typeUser
	}
	return typeByOID(builtinOID(name))
}

// baseOID returns the OID of a built-in type or of a domain's base type. Unknown types count as
// text.
func (d *Decoder) baseOID(oid uint32) uint32 {
	if oid < firstUnfixedOID {
		return oid
	}
	return cmp.Or(builtinOID(d.types[oid]), pgtype.TextOID)
}

// builtinOID returns the OID of a type in pg_catalog, or 0 if pgx does not know the name.
func builtinOID(name string) uint32 {
	if t, known := pgtype.NewMap().TypeForName(name); known {
		return t.OID
	}
	return 0
}

func typeByOID(oid uint32) pgType {
	switch oid {
	case pgtype.TextOID, pgtype.VarcharOID, pgtype.BPCharOID, pgtype.NameOID:
		return typeText
	case pgtype.Int2OID:
		return typeInt2
	case pgtype.Int4OID:
		return typeInt4
	case pgtype.Int8OID:
		return typeInt8
	case pgtype.UUIDOID:
		return typeUUID
	case pgtype.JSONOID:
		return typeJSON
	case pgtype.JSONBOID:
		return typeJSONB
	case pgtype.ByteaOID:
		return typeBytea
	case pgtype.TimestampOID:
		return typeTimestamp
	case pgtype.TimestamptzOID:
		return typeTimestamptz
	}
	return typeOther
}

// json reports whether a column of this type can contain JSON.
func (t pgType) json() bool {
	return setOf(typeJSON, typeJSONB, typeText, typeUser, typeBytea).has(t)
}

// typeName describes a type for an error message.
func (d *Decoder) typeName(oid uint32) string {
	if name, ok := d.types[oid]; ok {
		return fmt.Sprintf("a domain over %s", name)
	}
	if t, ok := pgtype.NewMap().TypeForOID(oid); ok {
		return t.Name
	}

	if oid < firstUnfixedOID {
		return fmt.Sprintf("oid %d", oid)
	}
	return fmt.Sprintf("a user-defined type (oid %d)", oid)
}
