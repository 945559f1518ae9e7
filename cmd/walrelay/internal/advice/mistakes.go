package advice

import (
	"context"
	"encoding/json"
	"fmt"
	"slices"
	"strconv"
	"strings"

	"github.com/jackc/pgx/v5"

	"walrelay/internal/textscan"
	"walrelay/outbox/identity"
	"walrelay/postgres"
	"walrelay/postgres/table"
)

// Warning describes rows that the application probably did not mean to write as it did.
type Warning struct {
	Check string // the name of doctor's check
	Text  string
	Fix   string
	SQL   string // a statement to run after Fix; may be empty
}

// maxHeaderNames limits the names of the headers without a value in a warning.
const maxHeaderNames = 4

// mistakes counts the rows of a sample that show each mistake.
type mistakes struct {
	rows, zeroTimes, emptyKeys, encodedTwice, nullHeaders int

	format identity.Format

	headerNames []string // quoted
	numbers     []uint32 // payloads that could identify a large object
}

func (m *mistakes) add(row *Row) {
	m.rows++
	if row.zeroTime {
		m.zeroTimes++
	}

	ev := row.Event
	if isEncodedTwice(ev.Payload) {
		m.encodedTwice++
	}

	if n, err := strconv.ParseUint(string(ev.Payload[:min(len(ev.Payload), 11)]), 10, 32); err == nil {
		m.numbers = append(m.numbers, uint32(n))
	}

	rec := row.Record
	if rec == nil {
		return
	}
	if ev.PartitionKey != nil && len(ev.PartitionKey) == 0 && rec.Key != nil && len(rec.Key) == 0 {
		m.emptyKeys++
	}

	hasNull := false
	for _, h := range rec.Headers {
		if h.Value != nil {
			continue
		}
		hasNull = true
		if name := strconv.Quote(h.Key); len(m.headerNames) < maxHeaderNames && !slices.Contains(m.headerNames, name) {
			m.headerNames = append(m.headerNames, name)
		}
	}

	if hasNull {
		m.nullHeaders++
	}
}

// isEncodedTwice reports whether a payload is a JSON string that contains a JSON object or array.
func isEncodedTwice(payload []byte) bool {
	var inner string
	if len(payload) == 0 || payload[0] != '"' || json.Unmarshal(payload, &inner) != nil {
		return false
	}
	return (strings.HasPrefix(inner, "{") || strings.HasPrefix(inner, "[")) && textscan.Valid([]byte(inner))
}

func (m *mistakes) warnings(ctx context.Context, conn *pgx.Conn, o *table.Outbox, info table.Info) (all []Warning, err error) {
	share := func(n int) string { return fmt.Sprintf("%d of %d sampled rows", n, m.rows) }
	if m.zeroTimes > 0 {
		text, prevent, statement := o.AdviseZeroTime(info)
		all = append(all, Warning{"zero time", text + " (" + share(m.zeroTimes) + ")", prevent + "; then make those rows pending", statement})
	}

	if m.emptyKeys > 0 {
		all = append(all, Warning{Check: "key",
			Text: fmt.Sprintf("an empty %s gives %s the same key, so they share one partition, and one dead letter blocks them all",
				o.Columns.PartitionKey, share(m.emptyKeys)),
			Fix: "make the application write NULL instead of an empty string, or remove the column from its model"})
	}

	if m.encodedTwice > 0 {
		all = append(all, Warning{Check: "payload",
			Text: fmt.Sprintf("the payload of %s is JSON that was encoded twice, so consumers would receive a string instead of its content", share(m.encodedTwice)),
			Fix:  "make the application pass the object to its database library instead of JSON text, and convert the pending rows"})
	}

	if m.nullHeaders > 0 {
		source := ""
		fix := "make the application omit a header instead of setting it to null"
		if m.format == identity.Debezium { // the only format that does not omit a NULL column, and that has no headers column
			source = " from ROUTER_HEADERS"
			fix = "remove such a header from ROUTER_HEADERS, or make the application fill its column"
		}

		all = append(all, Warning{Check: "headers", Fix: fix,
			Text: fmt.Sprintf("the records of %s have headers without a value (%s)%s, and some consumers, such as FastStream, skip such events",
				share(m.nullHeaders), strings.Join(m.headerNames, ", "), source)})
	}

	if len(m.numbers) == 0 {
		return all, nil
	}

	var largeObjects bool
	err = postgres.Query(ctx, conn, "/* walrelay:large-objects */ SELECT EXISTS (SELECT FROM pg_largeobject_metadata WHERE oid = ANY ($1::oid[]))", m.numbers).
		Scan(&largeObjects)
	if err != nil {
		return all, fmt.Errorf("look for large objects in %s: %w", o.Table, err)
	}
	if largeObjects {
		all = append(all, Warning{Check: "payload",
			Text: fmt.Sprintf("column %s holds the numbers of large objects, so each record would have the number instead of the content",
				postgres.Ident(o.Columns.Payload)),
			Fix: "make the service write the content itself (in Hibernate, remove @Lob), and convert the pending rows with lo_get"})
	}

	return all, nil
}
