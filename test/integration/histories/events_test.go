package histories

import (
	"fmt"
	"slices"
	"strings"
)

const (
	// sizeLimit is KAFKA_MAX_MESSAGE_BYTES until the step raise-limit.
	sizeLimit = 2048

	// awkwardText needs quoting in JSON and in the text of a PostgreSQL row.
	awkwardText = `a"b\c, (é)`
)

// content is the payload of an event.
type content struct {
	Number  int // the index in world.events
	Text    string
	Padding string
}

func (c content) jsonFields() string {
	return fmt.Sprintf(`"number": %d, "text": %q, "padding": %q`, c.Number, c.Text, c.Padding)
}

// event is a committed row, and what the manual allows the relay to do with it.
type event struct {
	id       string
	key      string
	typeName string
	content  content

	excluded        bool // by OUTBOX_PENDING
	lacksStatus     bool // the stream ignores all of OUTBOX_PENDING for it
	interrupted     bool // a relay has crashed or failed since the insert
	identityChanged bool // a migration has changed the created_at that identifies its row
}

// write commits an event for the key a or b. The kinds are:
//
//	insert            an ordinary event
//	update            its payload is updated after the commit
//	excluded          OUTBOX_PENDING excludes it
//	poison            it exceeds sizeLimit
//	transient         its transaction deletes the row, so that only the WAL has it
//	poison-transient  both of these
func (w *world) write(kind, key string) {
	if !slices.Contains([]string{"insert", "update", "excluded", "poison", "transient", "poison-transient"}, kind) {
		w.t.Fatalf("unknown kind of write %q", kind)
	}

	e := &event{
		key:         "00000000-0000-0000-0000-00000000000" + key,
		typeName:    w.table.eventTypeName,
		content:     content{Number: len(w.events), Text: awkwardText},
		excluded:    kind == "excluded",
		lacksStatus: w.table.statusDropped,
	}
	if strings.HasPrefix(kind, "poison") {
		e.content.Padding = strings.Repeat("x", sizeLimit)
	}
	w.events = append(w.events, e)

	w.exec("BEGIN")
	if err := w.conn.QueryRow(w.t.Context(), w.table.insertSQL(e)).Scan(&e.id); err != nil {
		w.t.Fatal(err)
	}

	row := w.table.eventIDColumn() + " = '" + e.id + "'"
	if strings.HasSuffix(kind, "transient") {
		w.exec("DELETE FROM outbox WHERE " + row)
	}
	w.exec("COMMIT")

	if kind == "update" { // either version of the payload is correct
		w.exec(fmt.Sprintf(`UPDATE outbox SET %s = '{%s, "seen": true}' WHERE %s`, w.table.name(payload), e.content.jsonFields(), row))
	}
}

// insertSQL returns a statement that inserts the event and returns its id.
func (t *table) insertSQL(e *event) string {
	names := []string{t.name(aggregateID), t.name(eventType), t.name(payload)}
	values := []string{e.key, e.typeName, "{" + e.content.jsonFields() + "}"}
	if t.has(aggregateType) {
		names = append(names, t.name(aggregateType))
		values = append(values, "Order")
	}
	if e.excluded {
		names = append(names, "target")
		values = append(values, "email")
	}

	return fmt.Sprintf("INSERT INTO outbox (%s) VALUES ('%s') RETURNING %s::text", strings.Join(names, ", "), strings.Join(values, "', '"), t.eventIDColumn())
}
