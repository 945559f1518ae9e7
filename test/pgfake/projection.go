package pgfake

import (
	"regexp"
	"strings"
	"sync"

	"github.com/jackc/pgx/v5/pgtype"
)

// projection lists the outbox columns that a query selects. They depend on the relay's settings.
type projection []selected

type selected struct {
	name  string // empty if the query selects NULL in its place
	heavy bool   // the query returns NULL in its place if the row is large
}

var (
	selectedColumn = regexp.MustCompile(`o\."(\w+)"`)
	projections    sync.Map // by SQL text
)

// projectionOf reads the select list of a query, up to the column "large".
func projectionOf(sql string) projection {
	if p, ok := projections.Load(sql); ok {
		return p.(projection)
	}

	var p projection
	list, _, _ := strings.Cut(sql, ", l.large,")
	for _, item := range splitList(list) {
		if strings.Contains(item, "then 'incomplete'") { // invalid messages are not modelled
			p = append(p, selected{})
		} else if m := selectedColumn.FindStringSubmatch(item); m != nil {
			p = append(p, selected{name: m[1], heavy: strings.Contains(item, "l.large then null")})
		} else if strings.TrimSpace(item) == "null" {
			p = append(p, selected{})
		}
	}
	projections.Store(sql, p)
	return p
}

// splitList splits SQL at the commas outside parentheses.
func splitList(list string) (items []string) {
	depth := 0
	start := 0
	for i, c := range list {
		switch {
		case c == '(':
			depth++
		case c == ')':
			depth--
		case c == ',' && depth == 0:
			items = append(items, list[start:i])
			start = i + 1
		}
	}
	return append(items, list[start:])
}

// projecting describes the result of a query that selects outbox columns, followed by others.
func projecting(others ...Column) func(sql string) []Column {
	return func(sql string) []Column {
		var columns []Column
		for _, c := range projectionOf(sql) {
			columns = append(columns, Column{c.name, pgtype.TextOID})
		}
		return append(columns, others...)
	}
}

// size returns the bytes in the row's heavy columns.
func (p projection) size(r *row) (n int) {
	for _, c := range p {
		switch {
		case !c.heavy:
		case c.name == "payload":
			n += len(r.Payload)
		case c.name == "headers":
			n += len(r.Headers)
		}
	}
	return n
}

// otherSize returns the bytes in the row's other columns.
func (p projection) otherSize(r *row) int {
	text := make([]byte, 0, 160)
	for _, c := range p {
		if !c.heavy && c.name != "" {
			text, _ = r.appendText(text, c.name)
		}
	}
	return len(text)
}

// values returns the selected columns of a row, and records that the client has read it.
func (p projection) values(by *Conn, r *row, large bool) []any {
	by.recordReadLocked(r, false)
	values := make([]any, 0, len(p)+4)
	text := make([]byte, 0, 160+len(r.Payload))
	for _, c := range p {
		start := len(text)
		null := large && c.heavy || c.name == ""
		if !null {
			text, null = r.appendText(text, c.name)
		}
		if null {
			values = append(values, nil)
		} else {
			values = append(values, printed(text[start:]))
		}
	}
	return values
}
