package serde

import (
	"cmp"
	"encoding/binary"
	"errors"
	"fmt"
	"math"
	"slices"

	"walrelay/outbox"
)

// NewAvro compiles an Avro schema. references must be in dependency order. If the schema is a
// union, a non-empty name selects its branch.
func NewAvro(schema string, references []Source, name string) (*Encoder, error) {
	c := avroCompiler{names: avroNames{}, compiled: map[*avroNode]*avroType{}, defaults: map[*avroField][]byte{}}
	for _, ref := range references {
		if _, err := c.names.parse(ref.Text); err != nil {
			return nil, fmt.Errorf("reference %s: %w", ref.Name, err)
		}
	}

	root, err := c.names.parse(schema)
	if err != nil {
		return nil, err
	}

	switch {
	case root.kind == "bytes": // Confluent's serializers omit the length
		return &Encoder{root: avroBytes(root)}, nil
	case root.kind == "union" && name != "":
		branch := c.union(root).find(name)
		if branch == nil {
			return nil, cmp.Or(c.err, fmt.Errorf("the union has no type %q", name))
		}
		return &Encoder{root: branch.encode}, c.err
	}

	encode := c.compile(root).encode
	return &Encoder{root: encode}, c.err
}

type avroType struct {
	name          string // the full name of a named type, otherwise kind
	kind, logical string
	encode        encodeFunc
}

type avroCompiler struct {
	names    avroNames
	compiled map[*avroNode]*avroType
	defaults map[*avroField][]byte // nil for an invalid default
	work     int                   // see maxDefaultWork
	err      error
}

// resolve returns the definition of a reference, and any other node unchanged.
func (c *avroCompiler) resolve(n *avroNode) *avroNode {
	if n.kind != avroReference {
		return n
	}

	if defined := c.names[n.name]; defined != nil {
		return defined
	}

	c.err = fmt.Errorf("type %q is not defined in the schema or its references", n.name)
	return &avroNode{kind: "null"}
}

func (c *avroCompiler) compile(n *avroNode) *avroType {
	n = c.resolve(n)
	if t := c.compiled[n]; t != nil {
		return t
	}

	t := &avroType{name: cmp.Or(n.name, n.kind), kind: n.kind, logical: n.logicalType()}
	c.compiled[n] = t

	switch {
	case n.kind == "bytes":
		t.encode = lengthPrefixed(1, avroBytes(n))
	case n.kind == "fixed":
		t.encode = avroFixed(n.size, avroBytes(n))
	case n.kind == "array":
		t.encode = avroArray(c.compile(n.element).encode)
	case n.kind == "map":
		t.encode = avroMap(c.compile(n.element).encode)
	case n.kind == "union":
		t.encode = c.union(n).encode
	case n.kind == "record":
		r := &record{}
		t.encode = r.encode // set first, because a field may refer to this record recursively
		for i := range n.fields {
			r.add(c.field(&n.fields[i]), n.fields[i].aliases...)
		}
	case t.logical == "uuid":
		t.encode = lengthPrefixed(1, avroUUID(func(dst, text []byte, _ [16]byte) []byte { return append(dst, text...) }))
	case t.logical != "":
		t.encode = avroTimes[t.logical].encoder()
	default:
		t.encode = avroScalar(n)
	}

	return t
}

// logicalType returns n's logical type if it is known and suits the underlying type. The
// specification requires others to be ignored.
func (n *avroNode) logicalType() string {
	suits := avroTimes[n.logical].underlying == n.kind
	switch n.logical {
	case "decimal", "big-decimal":
		suits = n.kind == "bytes" || n.kind == "fixed"
	case "uuid":
		suits = n.kind == "string" || n.kind == "fixed" && n.size == 16
	}

	if !suits {
		return ""
	}
	return n.logical
}

// avroScalar returns the encoder of an enum or a primitive type other than bytes.
func avroScalar(n *avroNode) encodeFunc {
	switch n.kind {
	case "boolean":
		return encodeBool
	case "int":
		return integer(int32Type, appendZigzag)
	case "long":
		return integer(int64Type, appendZigzag)
	case "float":
		return encodeFloat
	case "double":
		return encodeDouble
	case "string":
		return lengthPrefixed(1, encodeText)
	case "enum":
		return avroEnum(n.name, n.symbols)
	}
	return avroNull
}

// field compiles a record field. If the payload omits the field, its default is written, or else
// null if its type allows that. An invalid default counts as none.
func (c *avroCompiler) field(f *avroField) field {
	compiled := field{name: f.name, encode: c.compile(f.typ).encode}
	fallback, valid := c.defaultOf(f)
	null := slices.IndexFunc(f.typ.branches, func(n *avroNode) bool { return n.kind == "null" })
	switch {
	case valid:
		compiled.fallback = fallback
	case null >= 0:
		compiled.fallback = binary.AppendVarint(nil, int64(null))
	case f.typ.kind == "null":
	case f.fallback != nil:
		compiled.missing = errInvalidDefault
	default:
		compiled.missing = errMissing
	}
	return compiled
}

func avroNull(s *state) error {
	if !s.in.TakeLiteral("null") {
		return expected("null")
	}
	return nil
}

func avroFixed(size int, encode encodeFunc) encodeFunc {
	return func(s *state) error {
		start := len(s.out)
		err := encode(s)
		if err == nil && len(s.out)-start != size {
			return fmt.Errorf("expected %d bytes", size)
		}
		return err
	}
}

// avroEnum ignores the enum's default, which is for readers and would replace the writer's value.
func avroEnum(name string, symbols []string) encodeFunc {
	indexes := make(map[string]int64, len(symbols))
	for i, symbol := range symbols {
		indexes[symbol] = int64(i)
	}

	return func(s *state) error {
		text, _ := s.readString()
		i, known := indexes[string(text)]
		if !known {
			return expected("a symbol of enum " + name)
		}
		s.out = binary.AppendVarint(s.out, i)
		return nil
	}
}

func avroArray(item encodeFunc) encodeFunc {
	return avroBlock(func(s *state) (int, error) { return s.eachElement(item) })
}

func avroMap(value encodeFunc) encodeFunc {
	return avroBlock(func(s *state) (int, error) {
		return s.eachEntry(func(key []byte) (span, error) {
			s.out = append(binary.AppendVarint(s.out, int64(len(key))), key...)
			at := span{start: len(s.out) - len(key), end: len(s.out)}
			return at, value(s)
		})
	})
}

// avroBlock writes all items as one counted block. A count of zero terminates the collection.
func avroBlock(items func(*state) (int, error)) encodeFunc {
	return func(s *state) error {
		start := s.reserveVarint()
		n, err := items(s)
		if err == nil && n > 0 {
			s.setVarint(start, uint64(n)<<1)
			s.out = append(s.out, 0)
		}
		return err
	}
}

// avroBytes returns the encoder of the content of a bytes or fixed value, without its length.
func avroBytes(n *avroNode) encodeFunc {
	logical := n.logicalType()
	fixed := n.kind == "fixed"
	validDecimal := logical == "decimal" && 0 < n.precision && 0 <= n.scale && n.scale <= n.precision
	switch {
	case logical == "":
		return encodeBytes
	case logical == "uuid":
		return avroUUID(func(dst, _ []byte, id [16]byte) []byte { return append(dst, id[:]...) })
	case logical == "big-decimal" && !fixed:
		return avroBigDecimal
	case validDecimal && !fixed:
		return avroDecimal(n.precision, n.scale, 1)
	case validDecimal && float64(n.precision) <= math.Log10(2)*(8*float64(n.size)-1) && n.size <= maxFixedDecimal:
		return avroDecimal(n.precision, n.scale, n.size)
	}

	// Reject the value: if the type were treated as plain bytes, "1234" would be read as base64.
	err := errors.New("unsupported " + logical + ": use decimal with a valid precision and scale")
	return func(*state) error { return err }
}

// maxFixedDecimal bounds the bytes of sign extension that one number can cause.
const maxFixedDecimal = 64 << 10

// avroBigDecimal writes the unscaled value as bytes, followed by the scale.
func avroBigDecimal(s *state) error {
	d, ok := s.readDecimal()
	if !ok {
		return expected("a decimal number")
	}

	start := s.reserveVarint()
	s.out = d.appendUnscaled(s.out, 1)
	s.setVarint(start, uint64(len(s.out)-start)<<1)
	s.out = binary.AppendVarint(s.out, int64(d.scale))
	return nil
}

func avroDecimal(precision, scale, size int) encodeFunc {
	return func(s *state) error {
		d, ok := s.readDecimal()
		if !ok || !d.rescale(scale, min(precision, maxDigits)) {
			return fmt.Errorf("expected a decimal with precision %d and scale %d", precision, scale)
		}
		s.out = d.appendUnscaled(s.out, size)
		return nil
	}
}

func avroUUID(write func(dst, text []byte, id [16]byte) []byte) encodeFunc {
	return func(s *state) error {
		text, _ := s.readString()
		id, ok := outbox.ParseEventID(text)
		if !ok {
			return expected("a UUID")
		}
		s.out = write(s.out, text, id)
		return nil
	}
}
