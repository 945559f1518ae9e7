package serde

import (
	"encoding/binary"
	"errors"
	"slices"

	"github.com/tailscale/hujson"
)

// maxDefaultWork bounds the bytes read and written for all defaults of a schema. A record's
// default includes those of its fields, so a short schema can describe a huge value.
const maxDefaultWork = 16 << 20

var (
	errDefaultsTooLarge = errors.New("the defaults expand to more than 16 MiB")
	errInvalidDefault   = errors.New("missing, and the schema's default is not a value of its type")
)

// defaultOf returns the encoding of a field's default, or false if it has no valid one.
func (c *avroCompiler) defaultOf(f *avroField) ([]byte, bool) {
	if encoded, known := c.defaults[f]; known || f.fallback == nil {
		return encoded, encoded != nil
	}

	if f.typ.element != nil && slices.Contains([]string{"null", "[]", "{}", `""`}, hujson.Value{Value: f.fallback}.String()) {
		c.defaults[f] = []byte{0} // Java reads each of these as an empty array or map
		return c.defaults[f], true
	}

	c.defaults[f] = nil // a default that contains itself is invalid
	encoded, ok := c.appendDefault([]byte{}, f.typ, f.fallback)
	if ok {
		c.defaults[f] = encoded
	}

	return c.defaults[f], ok
}

// appendDefault encodes v by the specification's rules for defaults. They differ from those for
// payloads: logical types do not apply, bytes are Latin-1 text, and a union uses its first match.
func (c *avroCompiler) appendDefault(dst []byte, n *avroNode, v hujson.ValueTrimmed) ([]byte, bool) {
	n = c.resolve(n)
	literal, _ := v.(hujson.Literal)
	if !c.spend(1 + len(literal) + len(n.symbols)) {
		return nil, false
	}

	switch n.kind {
	case "union":
		for i, branch := range n.branches {
			if out, ok := c.appendDefault(binary.AppendVarint(dst, int64(i)), branch, v); ok {
				return out, true
			}
		}
		return nil, false
	case "record":
		return c.appendRecordDefault(dst, n, v)
	case "array", "map":
		return c.appendCollectionDefault(dst, n, v)
	case "bytes", "fixed":
		return appendLatin1(dst, n, v)
	case "int", "long":
		if v.Kind() != '0' { // Java accepts a quoted default only for floating-point types
			return nil, false
		}
	}

	s := literalState(v)
	s.out = dst
	err := avroScalar(n)(s)
	return s.out, err == nil
}

// spend reports whether the work is within maxDefaultWork.
func (c *avroCompiler) spend(work int) bool {
	c.work += work
	if c.work > maxDefaultWork {
		c.err = errDefaultsTooLarge
	}
	return c.err == nil
}

func (c *avroCompiler) appendRecordDefault(dst []byte, n *avroNode, v hujson.ValueTrimmed) ([]byte, bool) {
	object, ok := v.(*hujson.Object)
	ok = ok && c.spend(len(n.fields)*len(object.Members))
	for i := 0; ok && i < len(n.fields); i++ {
		f := &n.fields[i]
		if value := jsonField(v, f.name); value != nil {
			dst, ok = c.appendDefault(dst, f.typ, value)
			continue
		}
		encoded, valid := c.defaultOf(f)
		dst = append(dst, encoded...)
		ok = valid && c.spend(len(encoded))
	}
	return dst, ok
}

func (c *avroCompiler) appendCollectionDefault(dst []byte, n *avroNode, v hujson.ValueTrimmed) ([]byte, bool) {
	var items []byte
	count := 0
	ok := false
	switch v := v.(type) {
	case *hujson.Array:
		for ok = n.kind == "array"; ok && count < len(v.Elements); count++ {
			items, ok = c.appendDefault(items, n.element, v.Elements[count].Value)
		}
	case *hujson.Object:
		for ok = n.kind == "map"; ok && count < len(v.Members); count++ {
			key, _ := jsonString(v.Members[count].Name.Value)
			items = append(binary.AppendVarint(items, int64(len(key))), key...)
			items, ok = c.appendDefault(items, n.element, v.Members[count].Value.Value)
		}
	}

	if count > 0 {
		dst = append(binary.AppendVarint(dst, int64(count)), items...)
	}

	return append(dst, 0), ok
}

func appendLatin1(dst []byte, n *avroNode, v hujson.ValueTrimmed) ([]byte, bool) {
	text, ok := jsonString(v)
	codes := []rune(text)
	if !ok || n.kind == "fixed" && len(codes) != n.size || slices.ContainsFunc(codes, func(r rune) bool { return r > 0xff }) {
		return nil, false
	}
	if n.kind == "bytes" {
		dst = binary.AppendVarint(dst, int64(len(codes)))
	}

	for _, code := range codes {
		dst = append(dst, byte(code))
	}

	return dst, true
}
