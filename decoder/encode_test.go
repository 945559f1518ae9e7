package decoder

import "encoding/binary"

// Encoders for synthetic messages. Recordings from real servers are in testdata.

type column struct {
	name string
	oid  uint32
}

func nativeColumns() []column {
	return []column{
		{"id", 20}, {"event_id", 2950}, {"aggregate_type", 25}, {"aggregate_id", 25}, {"event_type", 25}, {"payload", 3802},
		{"headers", 3802}, {"topic", 25}, {"partition_key", 25}, {"created_at", 1184}, {"published_at", 1184},
	}
}

func encodeRelation(id uint32, schema, name string, columns []column) []byte {
	b := []byte{'R'}
	b = binary.BigEndian.AppendUint32(b, id)
	b = append(append(b, schema...), 0)
	b = append(append(b, name...), 0, 'd')
	b = binary.BigEndian.AppendUint16(b, uint16(len(columns)))
	for _, c := range columns {
		b = append(b, 0)
		b = append(append(b, c.name...), 0)
		b = binary.BigEndian.AppendUint32(b, c.oid)
		b = binary.BigEndian.AppendUint32(b, 0xffffffff)
	}
	return b
}

func encodeType(id uint32, schema, name string) []byte {
	b := binary.BigEndian.AppendUint32([]byte{'Y'}, id)
	b = append(append(b, schema...), 0)
	return append(append(b, name...), 0)
}

func encodeInsert(id uint32, fields []field) []byte {
	b := binary.BigEndian.AppendUint32([]byte{'I'}, id)
	b = binary.BigEndian.AppendUint16(append(b, 'N'), uint16(len(fields)))
	for _, f := range fields {
		b = append(b, f.form)
		if f.form == formText {
			b = binary.BigEndian.AppendUint32(b, uint32(len(f.data)))
			b = append(b, f.data...)
		}
	}
	return b
}

func text(s string) field { return field{formText, []byte(s)} }
func null() field         { return field{form: formNull} }
func unsent() field       { return field{form: formUnsent} }

const (
	exampleUUID = "a0eebc99-9c0b-4ef8-bb6d-6bb9bd380a11"
	examplePay  = `{"items": [{"qty": 2, "sku": "A-1001"}], "total": 1.10, "customer": "c-000017", "currency": "EUR"}`
)

// nativeText returns a row of nativeColumns.
func nativeText() []field {
	return []field{text("42"), text(exampleUUID), text("order"), text("o-42"), text("OrderCreated"), text(examplePay),
		text(`{"traceparent": "00-1-2-01"}`), text("t"), text("k"), text("2026-11-30 10:00:00.123456+00"), null()}
}
