package compat

import (
	"bytes"
	"encoding/hex"
	"encoding/json"
	"fmt"
	"regexp"
	"slices"
	"strings"

	"github.com/jackc/pgx/v5/pgtype"

	"walrelay/outbox"
)

// event is the row as the relay reads it from the table.
func event(l *line, columns []column, names outbox.Columns, requested []string) (*outbox.Event, error) {
	read := func(name string) outbox.Value {
		at := slices.IndexFunc(columns, func(c column) bool { return c.name == name })
		if at < 0 {
			return outbox.Value{}
		}
		return outbox.Value{Text: printed(l.Row[name], columns[at].oid), Type: columns[at].oid}
	}

	ev := &outbox.Event{
		AggregateType: read(names.AggregateType).Text, AggregateID: read(names.AggregateID).Text, EventType: read(names.EventType).Text,
		PartitionKey: read(names.PartitionKey).Text, Topic: read(names.Topic).Text, Headers: read(names.Headers).Text,
	}

	payload := read(names.Payload)
	if l.Payload != nil && (payload.Type == pgtype.JSONOID || payload.Type == pgtype.JSONBOID) && *l.Payload != "" {
		payload.Text = written(l.Statement, *l.Payload) // row_to_json does not preserve the text of a JSON number or null
	}
	if ev.PayloadType = payload.Type; payload.Text != nil {
		if ev.Payload = payload.Text; payload.Type == pgtype.ByteaOID {
			var err error
			if ev.Payload, err = hex.DecodeString(strings.TrimPrefix(string(payload.Text), `\x`)); err != nil {
				return nil, err
			}
		}
	}

	id := read(names.EventID)
	if id.Text == nil {
		return nil, fmt.Errorf("the row has no event id in %s", names.EventID)
	}

	var uuid pgtype.UUID
	if id.Type == pgtype.UUIDOID && uuid.Scan(string(id.Text)) == nil {
		ev.ID = uuid.Bytes
	} else {
		ev.IDText = id.Text
	}

	define := func(name string) *outbox.ColumnDefinition {
		for _, c := range columns {
			if c.name == name {
				return &outbox.ColumnDefinition{Name: name, Type: c.oid, Modifier: c.modifier, NotNull: c.notNull}
			}
		}
		return nil
	}

	ev.Definitions = &outbox.Definitions{EventID: define(names.EventID), AggregateID: define(names.AggregateID), Payload: define(names.Payload)}
	for _, name := range requested {
		ev.Columns = append(ev.Columns, read(name))
		ev.Definitions.Columns = append(ev.Definitions.Columns, define(name))
	}
	return ev, nil
}

// written restores the whitespace around a json payload, which the recording omits.
func written(statement, payload string) []byte {
	quoted := regexp.QuoteMeta(strings.ReplaceAll(payload, "'", "''"))
	if found := regexp.MustCompile(`'(\s*` + quoted + `\s*)'::json\b`).FindStringSubmatch(statement); found != nil {
		return []byte(strings.ReplaceAll(found[1], "''", "'"))
	}
	return []byte(payload)
}

// printed converts a row_to_json value to PostgreSQL's text output format.
func printed(raw json.RawMessage, oid uint32) []byte {
	raw = bytes.TrimSpace(raw)
	if len(raw) == 0 || string(raw) == "null" {
		return nil
	}
	if oid == pgtype.JSONBOID || oid == pgtype.JSONOID {
		return spaced(raw)
	}

	switch raw[0] {
	case '"':
		text := []byte(unquoted(raw))
		if oid == pgtype.TimestamptzOID || oid == pgtype.TimestampOID {
			text = bytes.Replace(text, []byte("T"), []byte(" "), 1)
			text = bytes.TrimSuffix(text, []byte(":00")) // minutes of the UTC offset
			if oid == pgtype.TimestampOID {
				text = []byte(strings.Replace(unquoted(raw), "T", " ", 1))
			}
		}
		return text
	case 't', 'f':
		return raw[:1]
	case '[':
		var elements []json.RawMessage
		if err := json.Unmarshal(raw, &elements); err != nil {
			panic(err)
		}

		literal := make([]string, len(elements))
		for i, element := range elements {
			if literal[i] = "NULL"; string(element) != "null" {
				literal[i] = string(printed(element, 0))
				if strings.ContainsAny(literal[i], "{},\"\\ ") || literal[i] == "" || strings.EqualFold(literal[i], "null") {
					literal[i] = `"` + strings.NewReplacer(`\`, `\\`, `"`, `\"`).Replace(literal[i]) + `"`
				}
			}
		}
		return []byte("{" + strings.Join(literal, ",") + "}")
	}
	return raw
}

func unquoted(raw []byte) string {
	var s string
	if err := json.Unmarshal(raw, &s); err != nil {
		panic(err)
	}
	return s
}

// spaced formats JSON like jsonb: a space after each colon and comma, and no needless escapes.
func spaced(raw []byte) []byte {
	var b bytes.Buffer
	for i := 0; i < len(raw); i++ {
		switch c := raw[i]; c {
		case ' ', '\t', '\r', '\n':
		case ':', ',':
			b.WriteByte(c)
			b.WriteByte(' ')
		case '"':
			end := i + 1
			for ; raw[end] != '"'; end++ {
				if raw[end] == '\\' {
					end++
				}
			}

			encoder := json.NewEncoder(&b)
			encoder.SetEscapeHTML(false)
			if err := encoder.Encode(unquoted(raw[i : end+1])); err != nil {
				panic(err)
			}
			b.Truncate(b.Len() - 1) // drop the encoder's newline
			i = end
		default:
			b.WriteByte(c)
		}
	}
	return b.Bytes()
}
