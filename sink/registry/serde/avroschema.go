package serde

import (
	"errors"
	"fmt"
	"reflect"
	"slices"
	"strings"

	"github.com/tailscale/hujson"
)

// avroNode is the part of an Avro schema that determines the encoding.
type avroNode struct {
	kind string // a type of the specification, "union", or avroReference
	name string // the full name of a named type or of a reference's target

	logical                string
	size, precision, scale int // -1 if not a valid number

	symbols  []string
	fields   []avroField
	element  *avroNode // of an array or map
	branches []*avroNode
}

// avroReference is the kind of each use of a named type, including the one that defines it.
const avroReference = "reference"

type avroField struct {
	name     string
	aliases  []string
	typ      *avroNode
	fallback hujson.ValueTrimmed // the default, or nil
}

var avroPrimitives = []string{"null", "boolean", "int", "long", "float", "double", "string", "bytes"}

// avroNames holds the named types of a schema and its references, by full name.
//
// Its parser checks only what the encoding depends on. Registries use Java's parser with the
// validation of names and defaults turned off, so Go's Avro libraries reject registered schemas.
type avroNames map[string]*avroNode

func (names avroNames) parse(text string) (*avroNode, error) {
	v, err := hujson.Parse([]byte(text)) // Java allows comments
	if err != nil {
		return nil, err
	}

	v.Minimize() // so that equal defaults are deeply equal
	for item := range v.All() {
		item.StartOffset = 0
		item.EndOffset = 0
	}
	return names.node(v.Value, "")
}

// node parses a type. namespace is that of the enclosing record.
func (names avroNames) node(v hujson.ValueTrimmed, namespace string) (*avroNode, error) {
	if name, ok := jsonString(v); ok {
		return names.byName(name, namespace), nil
	}

	if list, ok := v.(*hujson.Array); ok {
		n := &avroNode{kind: "union"}
		for _, item := range list.Elements {
			branch, err := names.node(item.Value, namespace)
			if err != nil {
				return nil, err
			}
			n.branches = append(n.branches, branch)
		}
		return n, nil
	}

	typ := jsonField(v, "type")
	if typ == nil {
		return nil, errors.New("a type is missing, or is not a name, a union or an object with a type")
	}

	n := &avroNode{size: avroCount(v, "size"), precision: avroCount(v, "precision"), scale: avroCount(v, "scale")}
	n.kind, _ = jsonString(typ)
	n.logical, _ = jsonString(jsonField(v, "logicalType"))

	var err error
	switch {
	case slices.Contains(avroPrimitives, n.kind):
	case n.kind == "array":
		n.element, err = names.node(jsonField(v, "items"), namespace)
	case n.kind == "map":
		n.element, err = names.node(jsonField(v, "values"), namespace)
	case slices.Contains([]string{"record", "error", "enum", "fixed"}, n.kind):
		return names.define(n, v, namespace)
	default:
		return names.node(typ, namespace)
	}

	return n, err
}

// byName returns a primitive type or a reference. The target may be defined later.
func (names avroNames) byName(name, namespace string) *avroNode {
	if slices.Contains(avroPrimitives, name) {
		return &avroNode{kind: name}
	}

	full := qualify(namespace, name)
	if names[full] == nil && names[name] != nil {
		full = name
	}
	return &avroNode{kind: avroReference, name: full}
}

func qualify(namespace, name string) string {
	if namespace == "" || strings.Contains(name, ".") {
		return strings.TrimPrefix(name, ".")
	}
	return namespace + "." + name
}

// define completes the named type n from its definition v, and returns a reference to it.
func (names avroNames) define(n *avroNode, v hujson.ValueTrimmed, namespace string) (*avroNode, error) {
	name, ok := jsonString(jsonField(v, "name"))
	if !ok {
		return nil, fmt.Errorf("a type of kind %s has no name", n.kind)
	}

	if own, ok := jsonString(jsonField(v, "namespace")); ok {
		namespace = own
	}

	n.name = qualify(namespace, name)
	previous := names[n.name]
	names[n.name] = n

	var err error
	switch n.kind {
	case "fixed":
		if n.size < 0 || jsonField(v, "size") == nil {
			err = errors.New("the size is missing or invalid")
		}
	case "enum":
		n.symbols, ok = jsonStrings(jsonField(v, "symbols"))
		if !ok || len(slices.Compact(slices.Sorted(slices.Values(n.symbols)))) < len(n.symbols) {
			err = errors.New("the symbols are not a list of distinct strings")
		}
	default:
		n.kind = "record"
		n.fields, err = names.fields(jsonField(v, "fields"), n.name[:max(0, strings.LastIndex(n.name, "."))])
	}

	if err == nil && previous != nil && !reflect.DeepEqual(previous, n) {
		err = errors.New("it has two different definitions")
	}
	if err != nil {
		return nil, fmt.Errorf("type %q: %w", n.name, err)
	}

	return &avroNode{kind: avroReference, name: n.name}, nil
}

func (names avroNames) fields(v hujson.ValueTrimmed, namespace string) ([]avroField, error) {
	list, ok := v.(*hujson.Array)
	if !ok {
		return nil, errors.New("the fields are not a list")
	}

	var fields []avroField
	seen := map[string]bool{}
	for i, item := range list.Elements {
		name, ok := jsonString(jsonField(item.Value, "name"))
		if !ok || seen[name] {
			return nil, fmt.Errorf("field %d has no name, or that of an earlier field", i+1)
		}

		seen[name] = true
		typ, err := names.node(jsonField(item.Value, "type"), namespace)
		if err != nil {
			return nil, fmt.Errorf("field %q: %w", name, err)
		}

		aliases, _ := jsonStrings(jsonField(item.Value, "aliases"))
		fields = append(fields, avroField{name, aliases, typ, jsonField(item.Value, "default")})
	}

	return fields, nil
}

// avroCount returns an attribute that is a non-negative integer, 0 if it is absent, and otherwise -1.
func avroCount(v hujson.ValueTrimmed, attribute string) int {
	value := jsonField(v, attribute)
	if value == nil {
		return 0
	}

	n, err := literalState(value).readInteger(int32Type)
	if err != nil {
		return -1
	}
	return max(-1, int(int32(n)))
}

// jsonField returns the last field of an object that has this name, or nil.
func jsonField(v hujson.ValueTrimmed, name string) hujson.ValueTrimmed {
	if object, ok := v.(*hujson.Object); ok {
		for _, member := range slices.Backward(object.Members) {
			if key, _ := jsonString(member.Name.Value); key == name {
				return member.Value.Value
			}
		}
	}
	return nil
}

func jsonString(v hujson.ValueTrimmed) (string, bool) {
	if v == nil || v.Kind() != '"' {
		return "", false
	}
	return v.(hujson.Literal).String(), true
}

func jsonStrings(v hujson.ValueTrimmed) ([]string, bool) {
	list, ok := v.(*hujson.Array)
	if !ok {
		return nil, false
	}

	var all []string
	for _, item := range list.Elements {
		text, ok := jsonString(item.Value)
		if !ok {
			return nil, false
		}
		all = append(all, text)
	}

	return all, true
}

// literalState returns a state that reads v. Its input is empty if v is an object or an array.
func literalState(v hujson.ValueTrimmed) *state {
	s := &state{}
	s.in.Text, _ = v.(hujson.Literal)
	return s
}
