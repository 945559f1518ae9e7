package simulation

import (
	"bytes"
	"fmt"
	"math/rand/v2"
	"strconv"

	"walrelay/test/pgfake"
)

var tenants = [...]string{"north", "south"}

// fields are the parts of a row that exist only with Setup.Extended. They are independent of the
// row's other columns, so a relay that reads the wrong one produces a wrong record.
type fields struct {
	tenant             string
	lane               *int
	kind, event, order string
	to                 string // a topic; empty is null
	meta               bool   // the payload contains headers
}

func drawFields(rng *rand.Rand, keys, partitions int) fields {
	f := fields{
		tenant: tenants[rng.IntN(len(tenants))], kind: aggregates[rng.IntN(len(aggregates))], event: events[rng.IntN(len(events))],
		order: "o" + strconv.Itoa(rng.IntN(keys)), meta: rng.IntN(8) == 0,
	}
	if rng.IntN(4) == 0 {
		f.to = owned[rng.IntN(len(owned))]
	}
	if lane := rng.IntN(8); lane < 4 {
		f.lane = new(lane % partitions)
	}
	return f
}

// apply sets the columns, and wraps the payload in an object with the JSON fields.
func (f fields) apply(r *pgfake.Row) {
	r.Tenant = f.tenant
	r.Lane = f.lane
	b := make([]byte, 0, 128+len(r.Payload))
	b = fmt.Appendf(b, `{"kind": "%s", "type": "%s", "order": "%s", `, f.kind, f.event, f.order)
	if f.to != "" {
		b = fmt.Appendf(b, `"to": "%s", `, f.to)
	}
	if f.meta {
		b = fmt.Appendf(b, `"meta": {"%s": "%s"}, `, writerHeader, f.order)
	}
	r.Payload = append(append(append(b, `"data": `...), r.Payload...), '}')
}

// jsonField returns a field of an object that this package has written, or nil. Such values are
// strings without escapes or objects without nesting, and "data" comes last.
func jsonField(object []byte, name string) []byte {
	head, data, _ := bytes.Cut(object, []byte(`"data": `))
	if name == "data" {
		return data[:len(data)-1]
	}

	_, value, found := bytes.Cut(head, []byte(`"`+name+`": `))
	switch {
	case !found:
		return nil
	case value[0] == '{':
		return value[:bytes.IndexByte(value, '}')+1]
	}
	return value[1 : 1+bytes.IndexByte(value[1:], '"')]
}

// everyRoute has a row for each combination of the values from which settings derive a topic.
var everyRoute = func() (rows []pgfake.Row) {
	for _, topic := range owned {
		r := pgfake.Row{AggregateType: aggregates[0], EventType: events[0], Topic: &topic}
		fields{tenant: tenants[0], kind: aggregates[0], event: events[0], to: topic}.apply(&r)
		rows = append(rows, r)
	}

	for _, aggregate := range aggregates {
		for _, event := range events {
			for _, tenant := range tenants {
				for _, kind := range aggregates {
					r := pgfake.Row{AggregateType: aggregate, EventType: event}
					fields{tenant: tenant, kind: kind, event: event}.apply(&r)
					rows = append(rows, r)
				}
			}
		}
	}
	return rows
}()
