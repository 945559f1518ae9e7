package compat

import (
	"bytes"
	"encoding/json"
	"reflect"
	"regexp"
	"slices"
	"strings"

	"walrelay/router"
)

// address matches Java's toString output for byte buffers and arrays, which omits their content.
var address = regexp.MustCompile(`java\.nio\.HeapByteBuffer\[pos=|\[B@[0-9a-f]+`)

var envelopeName = regexp.MustCompile(`"name":"[^"]*\.Value"(,"version":\d+)?`)

// The intended differences, as worded in docs/migrate/from-debezium.md.
const (
	noAddresses  = "values replace Java object identities"
	fieldOrder   = "fields of objects in an array keep their first-seen order"
	schemaDetail = "name and version of the envelope's schema"
	staysJSON    = "a payload with conflicting types stays JSON"
)

// intendedDifference returns the documented difference that fully explains a mismatch, or "".
func intendedDifference(l *line, got *router.Record, want *record, partitions int) string {
	without := func(change func(got *router.Record, want *record)) bool {
		g := *got
		w := *want
		g.Headers = slices.Clone(got.Headers)
		w.Headers = slices.Clone(want.Headers)
		change(&g, &w)
		return len(diff(&g, &w, partitions)) == 0
	}

	value := content(want.Value, want.ValueB64)
	if without(func(got *router.Record, want *record) {
		if want.Value != nil && address.MatchString(*want.Value) && got.Value != nil {
			got.Value = value
		}
		for i := range min(len(got.Headers), len(want.Headers)) {
			if h := want.Headers[i]; h.Value != nil && address.MatchString(*h.Value) {
				got.Headers[i].Value = []byte(*h.Value)
			}
		}
	}) {
		return noAddresses
	}
	if propertyOf(l, "expand.json.payload") == "true" && equalJSON(got.Value, value) && without(func(got *router.Record, _ *record) { got.Value = value }) {
		return fieldOrder
	}

	var quoted string
	if propertyOf(l, "expand.json.payload") == "true" && json.Unmarshal(value, &quoted) == nil && equalJSON(got.Value, []byte(quoted)) &&
		without(func(got *router.Record, _ *record) { got.Value = value }) {
		return staysJSON
	}
	if bytes.Equal(envelopeName.ReplaceAll(got.Value, nil), envelopeName.ReplaceAll(value, nil)) &&
		without(func(got *router.Record, _ *record) { got.Value = value }) {
		return schemaDetail
	}
	return ""
}

// propertyOf returns the connector property whose name has the given suffix.
func propertyOf(l *line, end string) string {
	for name, value := range l.Connector {
		if strings.HasSuffix(name, end) {
			return value
		}
	}
	return ""
}

func equalJSON(a, b []byte) bool {
	read := func(text []byte) (v any, err error) {
		decoder := json.NewDecoder(bytes.NewReader(text))
		decoder.UseNumber() // 1.50 is not 1.5
		err = decoder.Decode(&v)
		return v, err
	}
	x, errX := read(a)
	y, errY := read(b)
	return errX == nil && errY == nil && reflect.DeepEqual(x, y)
}
