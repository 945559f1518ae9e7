package serde

import (
	"encoding/binary"
	"fmt"
	"slices"
	"strings"

	"github.com/bufbuild/protocompile/linker"
	"google.golang.org/protobuf/encoding/protojson"
	"google.golang.org/protobuf/encoding/protowire"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"
	"google.golang.org/protobuf/types/dynamicpb"
)

// NewProtobuf compiles the named message of a Protobuf schema, or its first if name is empty.
// Payloads follow the ProtoJSON mapping.
func NewProtobuf(schema string, references []Source, name string) (*Encoder, error) {
	file, err := linkProto(schema, references)
	if err != nil {
		return nil, err
	}

	message, err := findMessage(file, name)
	if err != nil {
		return nil, err
	}

	c := protoCompiler{resolver: linker.ResolverFromFile(file), records: map[protoreflect.FullName]*record{}}
	root := c.message(message)
	return &Encoder{header: messageIndexes(message), root: root}, c.err
}

type protoCompiler struct {
	resolver linker.Resolver // for google.protobuf.Any
	records  map[protoreflect.FullName]*record
	err      error
}

// message returns the encoder of a message's content, without tag and length.
func (c *protoCompiler) message(m protoreflect.MessageDescriptor) encodeFunc {
	if m.FullName().Parent() == "google.protobuf" && m.Fields().Len() > 0 {
		switch m.Name() {
		case "Timestamp":
			return protoTimestamp
		case "BoolValue", "BytesValue", "DoubleValue", "FloatValue", "Int32Value", "Int64Value", "StringValue", "UInt32Value", "UInt64Value":
			return c.field(m.Fields().Get(0))
		case "Struct", "ListValue":
			return protoCollection(c.record(m))
		case "Value":
			return protoValue(c.record(m))
		case "Duration":
			return protoDuration(viaProtoJSON(m, c.resolver))
		case "Any", "FieldMask":
			return viaProtoJSON(m, c.resolver)
		}
	}

	switch m.FullName() {
	case "confluent.type.Decimal":
		return orObject(confluentDecimal, c.record(m))
	case "google.type.Decimal":
		return orObject(googleDecimal, c.record(m))
	case "google.type.Date":
		return orObject(protoCivil(dateOnly), c.record(m))
	case "google.type.TimeOfDay":
		return orObject(protoCivil(timeOfDay), c.record(m))
	}

	return c.record(m).encode
}

func (c *protoCompiler) record(m protoreflect.MessageDescriptor) *record {
	if r := c.records[m.FullName()]; r != nil {
		return r
	}

	r := &record{oneofs: make([][]int, m.Oneofs().Len())}
	c.records[m.FullName()] = r // register first, because a field may refer to this message

	numbers := map[protowire.Number]bool{}
	for i := range m.Fields().Len() {
		f := m.Fields().Get(i)
		if numbers[f.Number()] || !f.Number().IsValid() {
			c.err = fmt.Errorf("field %s has an invalid number, or that of another field", f.FullName())
		}

		numbers[f.Number()] = true
		compiled := field{name: string(f.Name()), encode: c.field(f)}
		if f.Cardinality() == protoreflect.Required {
			compiled.missing = errMissing
		} else if !storesNull(f) {
			compiled.encode = omitNull(compiled.encode)
		}

		r.add(compiled, f.JSONName())
		if oneof := f.ContainingOneof(); oneof != nil {
			r.oneofs[oneof.Index()] = append(r.oneofs[oneof.Index()], i)
		}
	}

	return r
}

const nullValue = "google.protobuf.NullValue"

// storesNull reports whether JSON null is a value of the field, rather than its absence.
func storesNull(f protoreflect.FieldDescriptor) bool {
	return !f.IsList() && (f.Message() != nil && f.Message().FullName() == "google.protobuf.Value" ||
		f.Enum() != nil && f.Enum().FullName() == nullValue)
}

func omitNull(encode encodeFunc) encodeFunc {
	return func(s *state) error {
		if s.in.TakeLiteral("null") {
			return nil
		}
		return encode(s)
	}
}

// field returns the encoder of a complete field, including its tags.
func (c *protoCompiler) field(f protoreflect.FieldDescriptor) encodeFunc {
	if f.IsMap() {
		return c.mapField(f)
	}

	wire, value := c.value(f)
	switch {
	case f.IsPacked():
		return taggedUnlessZero(f.Number(), protowire.BytesType, lengthPrefixed(0, repeated(value)))
	case f.IsList():
		return repeated(tagged(f.Number(), wire, value))
	case f.HasPresence():
		return tagged(f.Number(), wire, value)
	}

	return taggedUnlessZero(f.Number(), wire, value)
}

func repeated(element encodeFunc) encodeFunc {
	return func(s *state) error {
		_, err := s.eachElement(element)
		return err
	}
}

func tagged(number protowire.Number, wire protowire.Type, value encodeFunc) encodeFunc {
	tag := protowire.EncodeTag(number, wire)
	return func(s *state) error {
		s.out = binary.AppendUvarint(s.out, tag)
		return value(s)
	}
}

// taggedUnlessZero is like tagged, but omits a field that has its default value. In every wire
// type, the default is encoded as only zero bytes.
func taggedUnlessZero(number protowire.Number, wire protowire.Type, value encodeFunc) encodeFunc {
	tag := protowire.EncodeTag(number, wire)
	return func(s *state) error {
		before := len(s.out)
		s.out = binary.AppendUvarint(s.out, tag)
		start := len(s.out)
		err := value(s)
		if !slices.ContainsFunc(s.out[start:], func(b byte) bool { return b != 0 }) {
			s.out = s.out[:before]
		}
		return err
	}
}

func (c *protoCompiler) mapField(f protoreflect.FieldDescriptor) encodeFunc {
	if f.MapKey() == nil || f.MapValue() == nil {
		c.err = fmt.Errorf("the entry of map %s has no key or no value", f.FullName())
		return nil
	}

	number := f.Number()
	keyWire, key := c.value(f.MapKey())
	valueWire, value := c.value(f.MapValue())
	value = tagged(2, valueWire, value)
	return func(s *state) error {
		_, err := s.eachEntry(func(name []byte) (span, error) {
			s.out = protowire.AppendTag(s.out, number, protowire.BytesType)
			start := s.reserveVarint()
			s.out = protowire.AppendTag(s.out, 1, keyWire)
			if keyWire == protowire.BytesType {
				s.out = protowire.AppendBytes(s.out, name)
			} else if err := s.encodeFrom(name, key); err != nil {
				return span{}, err
			}

			keySize := len(s.out) - start
			err := value(s)
			size := len(s.out) - start
			s.setVarint(start, uint64(size))
			start = len(s.out) - size // a long length prefix moves the entry
			return span{start: start, end: start + keySize}, err
		})
		return err
	}
}

// value returns the wire type and the encoder of a single value, without its tag.
func (c *protoCompiler) value(f protoreflect.FieldDescriptor) (protowire.Type, encodeFunc) {
	switch f.Kind() {
	case protoreflect.BoolKind:
		return protowire.VarintType, encodeBool
	case protoreflect.EnumKind:
		return protowire.VarintType, protoEnum(f.Enum())
	case protoreflect.FloatKind:
		return protowire.Fixed32Type, encodeFloat
	case protoreflect.DoubleKind:
		return protowire.Fixed64Type, encodeDouble
	case protoreflect.StringKind:
		return protowire.BytesType, lengthPrefixed(0, encodeText)
	case protoreflect.BytesKind:
		return protowire.BytesType, lengthPrefixed(0, encodeBytes)
	case protoreflect.MessageKind:
		return protowire.BytesType, lengthPrefixed(0, c.message(f.Message()))
	case protoreflect.GroupKind:
		number := f.Number()
		content := c.message(f.Message())
		return protowire.StartGroupType, func(s *state) error {
			err := content(s)
			s.out = protowire.AppendTag(s.out, number, protowire.EndGroupType)
			return err
		}
	}

	kind := protoIntegers[f.Kind()]
	return kind.wire, integer(kind.typ, kind.write)
}

var protoIntegers = map[protoreflect.Kind]struct {
	wire  protowire.Type
	typ   *integerType
	write func([]byte, uint64) []byte
}{
	protoreflect.Int32Kind:    {protowire.VarintType, int32Type, binary.AppendUvarint},
	protoreflect.Int64Kind:    {protowire.VarintType, int64Type, binary.AppendUvarint},
	protoreflect.Uint32Kind:   {protowire.VarintType, uint32Type, binary.AppendUvarint},
	protoreflect.Uint64Kind:   {protowire.VarintType, uint64Type, binary.AppendUvarint},
	protoreflect.Sint32Kind:   {protowire.VarintType, int32Type, appendZigzag},
	protoreflect.Sint64Kind:   {protowire.VarintType, int64Type, appendZigzag},
	protoreflect.Fixed32Kind:  {protowire.Fixed32Type, uint32Type, appendFixed32},
	protoreflect.Fixed64Kind:  {protowire.Fixed64Type, uint64Type, protowire.AppendFixed64},
	protoreflect.Sfixed32Kind: {protowire.Fixed32Type, int32Type, appendFixed32},
	protoreflect.Sfixed64Kind: {protowire.Fixed64Type, int64Type, protowire.AppendFixed64},
}

// protoEnum accepts a name or a number. Only an open enum can store an undeclared number.
func protoEnum(enum protoreflect.EnumDescriptor) encodeFunc {
	name := string(enum.FullName())
	open := !enum.IsClosed()
	numbers := map[string]uint64{}
	declared := map[uint64]bool{}
	for i := range enum.Values().Len() {
		v := enum.Values().Get(i)
		symbol, _, _ := strings.Cut(string(v.Name()), enumValueSeparator)
		numbers[symbol] = uint64(v.Number())
		declared[uint64(v.Number())] = true
	}

	return func(s *state) error {
		var n uint64
		ok := true
		switch {
		case s.in.Next() == '"':
			text, _ := s.readString()
			n, ok = numbers[string(text)]
		case name == nullValue && s.in.TakeLiteral("null"):
		default:
			var err error
			n, err = s.readInteger(int32Type)
			ok = err == nil && (open || declared[n])
		}

		if !ok {
			return expected("a value of enum " + name)
		}

		s.out = binary.AppendUvarint(s.out, n)
		return nil
	}
}

func appendVarintField(dst []byte, number protowire.Number, v int64) []byte {
	if v == 0 {
		return dst
	}
	return binary.AppendUvarint(protowire.AppendTag(dst, number, protowire.VarintType), uint64(v))
}

// protoCollection encodes a Struct or ListValue, whose JSON form is that of its only field.
func protoCollection(r *record) encodeFunc {
	return func(s *state) error {
		if s.in.Next() == 'n' {
			return expected("a value other than null")
		}
		return r.fields[0].encode(s)
	}
}

// protoValue encodes any JSON value as the corresponding field of a google.protobuf.Value.
func protoValue(r *record) encodeFunc {
	return func(s *state) error {
		name := "number_value"
		switch s.in.Next() {
		case 'n':
			name = "null_value"
		case '"':
			name = "string_value"
		case 't', 'f':
			name = "bool_value"
		case '{':
			name = "struct_value"
		case '[':
			name = "list_value"
		}
		return r.fields[r.byName[name]].encode(s)
	}
}

// orObject accepts a short form as well as the message's ordinary object form.
func orObject(short encodeFunc, object *record) encodeFunc {
	return func(s *state) error {
		if s.in.Next() == '{' {
			return object.encode(s)
		}
		return short(s)
	}
}

func confluentDecimal(s *state) error {
	d, ok := s.readDecimal()
	if !ok {
		return expected("a decimal number")
	}

	s.out = protowire.AppendTag(s.out, 1, protowire.BytesType)
	start := s.reserveVarint()
	s.out = d.appendUnscaled(s.out, 1)
	s.setVarint(start, uint64(len(s.out)-start))
	s.out = appendVarintField(appendVarintField(s.out, 2, int64(max(1, len(d.digits)))), 3, int64(d.scale))
	return nil
}

func googleDecimal(s *state) error {
	text, ok := s.readNumber()
	if !ok {
		return expected("a decimal number")
	}
	s.out = protowire.AppendBytes(protowire.AppendTag(s.out, 1, protowire.BytesType), text)
	return nil
}

// maxDynamicBytes bounds the JSON of a value for viaProtoJSON, which builds a tree many times
// its size.
const maxDynamicBytes = 64 << 10

// viaProtoJSON leaves the less common well-known types to the reference implementation.
func viaProtoJSON(m protoreflect.MessageDescriptor, resolver linker.Resolver) encodeFunc {
	return func(s *state) error {
		start := s.in.At
		if !s.in.SkipValue(1) {
			return errSyntax
		}
		if s.in.At-start > maxDynamicBytes {
			return expected("at most 64 KiB of JSON for a " + m.FullName())
		}

		message := dynamicpb.NewMessage(m)
		err := protojson.UnmarshalOptions{Resolver: resolver, RecursionLimit: maxDepth}.Unmarshal(s.in.Text[start:s.in.At], message)
		if err != nil { // do not wrap err, which quotes the payload
			return expected("the JSON form of " + m.FullName())
		}

		out, err := proto.MarshalOptions{Deterministic: true}.MarshalAppend(s.out, message)
		if err == nil {
			s.out = out
		}
		return err
	}
}
