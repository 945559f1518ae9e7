package router

import (
	"bytes"
	"encoding/hex"
	"math/big"
	"strconv"

	"github.com/jackc/pgx/v5/pgtype"
)

// value is a column value to be encoded like a Kafka Connect converter does.
type value struct {
	text []byte // PostgreSQL text format; nil is NULL
	oid  uint32
	raw  bool // text holds a bytea's raw bytes, not its hex format

	column *declared  // the column's catalog definition; nil if unknown
	modes  *typeModes // Debezium's type handling modes; nil for the defaults
}

// connectType is the Connect type that Debezium's default settings map a column type to. schema
// holds the JSON schema's fields, without the field name.
type connectType struct {
	kind   byte // see the constants below
	schema string
}

const (
	kindText      = 's'
	kindBool      = 'b'
	kindNumber    = 'n' // copied from the text format
	kindFloat     = 'f'
	kindDouble    = 'd'
	kindDecimal   = 'D' // a numeric without a fixed scale
	kindFixed     = 'F' // a numeric with a fixed scale
	kindBytes     = 'x'
	kindDate      = 'y'
	kindTime      = 't'
	kindTimestamp = 'm'
	kindZoned     = 'z' // text in ISO 8601, in UTC
	kindArray     = 'a'
)

func typeOf(oid uint32) connectType {
	switch oid {
	case pgtype.BoolOID:
		return connectType{kindBool, `"type":"boolean","optional":true`}
	case pgtype.Int2OID:
		return connectType{kindNumber, `"type":"int16","optional":true`}
	case pgtype.Int4OID:
		return connectType{kindNumber, `"type":"int32","optional":true`}
	case pgtype.Int8OID, pgtype.OIDOID:
		return connectType{kindNumber, `"type":"int64","optional":true`}
	case pgtype.Float4OID:
		return connectType{kindFloat, `"type":"float","optional":true`}
	case pgtype.Float8OID:
		return connectType{kindDouble, `"type":"double","optional":true`}
	case pgtype.NumericOID:
		return connectType{kindDecimal,
			`"type":"struct","fields":[{"type":"int32","optional":false,"field":"scale"},{"type":"bytes","optional":false,"field":"value"}],` +
				`"optional":true,"name":"io.debezium.data.VariableScaleDecimal","version":1,"doc":"Variable scaled decimal"`}
	case pgtype.ByteaOID:
		return connectType{kindBytes, `"type":"bytes","optional":true`}
	case pgtype.DateOID:
		return connectType{kindDate, `"type":"int32","optional":true,"name":"io.debezium.time.Date","version":1`}
	case pgtype.TimeOID:
		return connectType{kindTime, `"type":"int64","optional":true,"name":"io.debezium.time.MicroTime","version":1`}
	case pgtype.TimestampOID:
		return connectType{kindTimestamp, `"type":"int64","optional":true,"name":"io.debezium.time.MicroTimestamp","version":1`}
	case pgtype.TimestamptzOID:
		return connectType{kindZoned, `"type":"string","optional":true,"name":"io.debezium.time.ZonedTimestamp","version":1`}
	case pgtype.JSONOID, pgtype.JSONBOID:
		return connectType{kindText, `"type":"string","optional":true,"name":"io.debezium.data.Json","version":1`}
	case pgtype.UUIDOID:
		return connectType{kindText, `"type":"string","optional":true,"name":"io.debezium.data.Uuid","version":1`}
	case pgtype.XMLOID:
		return connectType{kindText, `"type":"string","optional":true,"name":"io.debezium.data.Xml","version":1`}
	}

	if element := elementOf[oid]; element != 0 {
		return connectType{kindArray, `"type":"array","items":{` + typeOf(element).schema + `},"optional":true`}
	}

	return connectType{kindText, `"type":"string","optional":true`}
}

// elementOf maps each type that Debezium treats as an array to the type of its elements.
var elementOf = map[uint32]uint32{
	pgtype.BoolArrayOID:        pgtype.BoolOID,
	pgtype.Int2ArrayOID:        pgtype.Int2OID,
	pgtype.Int4ArrayOID:        pgtype.Int4OID,
	pgtype.Int8ArrayOID:        pgtype.Int8OID,
	pgtype.Float4ArrayOID:      pgtype.Float4OID,
	pgtype.Float8ArrayOID:      pgtype.Float8OID,
	pgtype.NumericArrayOID:     pgtype.NumericOID,
	pgtype.TextArrayOID:        pgtype.TextOID,
	pgtype.VarcharArrayOID:     pgtype.TextOID,
	pgtype.BPCharArrayOID:      pgtype.TextOID,
	pgtype.QCharArrayOID:       pgtype.TextOID,
	pgtype.UUIDArrayOID:        pgtype.UUIDOID,
	pgtype.JSONArrayOID:        pgtype.JSONBOID,
	pgtype.JSONBArrayOID:       pgtype.JSONBOID,
	pgtype.DateArrayOID:        pgtype.DateOID,
	pgtype.TimeArrayOID:        pgtype.TimeOID,
	pgtype.TimestampArrayOID:   pgtype.TimestampOID,
	pgtype.TimestamptzArrayOID: pgtype.TimestamptzOID,
}

// appendJSON appends the value as Connect's JsonConverter writes it without a schema.
func (v value) appendJSON(dst []byte) []byte {
	if v.text == nil {
		return append(dst, "null"...)
	}

	switch kind := v.connectType().kind; kind {
	case kindBool, kindNumber, kindDecimal:
		return v.appendPlain(dst)
	case kindDate, kindTime, kindTimestamp:
		return v.appendTime(dst, kind, jsonConverter)
	case kindFixed:
		if unscaled, ok := new(big.Int).SetString(string(bytes.Replace(v.text, []byte("."), nil, 1)), 10); ok {
			return append(appendBase64(append(dst, '"'), twosComplement(unscaled)), '"')
		}
	case kindFloat, kindDouble:
		if f, err := strconv.ParseFloat(string(v.text), 64); err == nil && f-f == 0 {
			return v.appendPlain(dst)
		}
	case kindBytes:
		dst = append(dst, '"')
		dst = appendBase64(dst, v.bytes())
		return append(dst, '"')
	case kindZoned:
		dst = append(dst, '"')
		dst = v.appendPlain(dst)
		return append(dst, '"')
	case kindArray:
		return v.appendArray(dst, ",", value.appendJSON)
	}

	return appendQuoted(dst, v.text)
}

// appendPlain appends the encoding that SimpleHeaderConverter and StringConverter have in common. A
// value that Connect cannot represent, such as an infinite time, keeps its PostgreSQL text.
func (v value) appendPlain(dst []byte) []byte {
	switch v.connectType().kind {
	case kindBool:
		return strconv.AppendBool(dst, string(v.text) == "t" || string(v.text) == "true")
	case kindFloat:
		if f, err := strconv.ParseFloat(string(v.text), 32); err == nil {
			return appendDouble(dst, f, 32)
		}
	case kindDouble:
		if f, err := strconv.ParseFloat(string(v.text), 64); err == nil {
			return appendDouble(dst, f, 64)
		}
	case kindDecimal:
		return appendDecimal(dst, v.text)
	case kindBytes:
		return append(dst, v.bytes()...)
	case kindZoned:
		if at, ok := parseTime(v.text); ok {
			return appendZoned(dst, at, v.column.fractionDigits())
		}
	}
	return append(dst, v.text...)
}

// bytes decodes a bytea.
func (v value) bytes() []byte {
	if v.raw || len(v.text) < 2 || v.text[0] != '\\' || v.text[1] != 'x' {
		return v.text
	}

	b, err := hex.AppendDecode(make([]byte, 0, len(v.text)/2), v.text[2:])
	if err != nil {
		return v.text
	}
	return b
}

// appendDecimal appends a numeric as a VariableScaleDecimal, without trailing fractional zeros.
func appendDecimal(dst, text []byte) []byte {
	whole, fraction, _ := bytes.Cut(text, []byte("."))
	fraction = bytes.TrimRight(fraction, "0")

	n, ok := new(big.Int).SetString(string(whole)+string(fraction), 10)
	if !ok { // NaN or Infinity
		return appendQuoted(dst, text)
	}

	dst = append(dst, `{"scale":`...)
	dst = strconv.AppendInt(dst, int64(len(fraction)), 10)
	dst = append(dst, `,"value":"`...)
	dst = appendBase64(dst, twosComplement(n))
	return append(dst, `"}`...)
}

// twosComplement returns the shortest big-endian two's complement encoding of n.
func twosComplement(n *big.Int) []byte {
	if n.Sign() >= 0 {
		b := n.Bytes()
		if len(b) == 0 || b[0]&0x80 != 0 {
			b = append([]byte{0}, b...)
		}
		return b
	}

	size := uint(new(big.Int).Not(n).BitLen()/8 + 1)
	return new(big.Int).Add(n, new(big.Int).Lsh(big.NewInt(1), 8*size)).Bytes()
}
