package serde

import (
	"bytes"
	"encoding/binary"
	"fmt"
	"slices"
	"strconv"
)

// record is an Avro record or a Protobuf message: the concatenation of its encoded fields.
type record struct {
	fields []field        // in output order
	byName map[string]int // index into fields, including alternative names
	oneofs [][]int        // sets of fields of which at most one may have a value
}

type field struct {
	name     string
	encode   encodeFunc
	missing  error  // returned if the payload omits the field
	fallback []byte // written instead if missing is nil
}

// add appends a field. Its name takes precedence over the aliases of other fields.
func (r *record) add(f field, aliases ...string) {
	if r.byName == nil {
		r.byName = map[string]int{}
	}

	for _, alias := range aliases {
		if _, taken := r.byName[alias]; !taken {
			r.byName[alias] = len(r.fields)
		}
	}

	r.byName[f.name] = len(r.fields)
	r.fields = append(r.fields, f)
}

// encode writes the fields in payload order and then rearranges them. The orders usually differ,
// because jsonb sorts keys by length.
func (r *record) encode(s *state) error {
	start := len(s.out)
	base := len(s.spans)
	s.spans = slices.Grow(s.spans, len(r.fields))[:base+len(r.fields)]
	clear(s.spans[base:])

	err := s.eachField(func(name []byte) error {
		i, known := r.byName[string(name)]
		if !known {
			return errUnknown
		}
		if s.spans[base+i].seen {
			return errDuplicate
		}

		from := len(s.out)
		err := r.fields[i].encode(s)
		s.spans[base+i] = span{from, len(s.out), true}
		return err
	})

	spans := s.spans[base:]
	s.spans = s.spans[:base]
	if err != nil {
		return err
	}

	out := s.out
	omitted := 0
	for i := range r.fields {
		switch f, at := &r.fields[i], spans[i]; {
		case at.seen:
			out = append(out, out[at.start:at.end]...)
		case f.missing != nil:
			return inField(f.name, f.missing)
		default:
			out = append(out, f.fallback...)
			omitted++
		}
	}

	s.out = append(out[:start], out[len(s.out):]...)
	s.omitted += omitted
	s.omittedByLast = omitted
	return r.checkOneofs(spans)
}

func (r *record) checkOneofs(spans []span) error {
	for _, oneof := range r.oneofs {
		set := ""
		for _, i := range oneof {
			if spans[i].start == spans[i].end {
				continue
			}
			if set != "" {
				return inField(r.fields[i].name, fmt.Errorf("conflicts with %s, which is in the same oneof", set))
			}
			set = r.fields[i].name
		}
	}
	return nil
}

// eachField reads an object. visit must consume the value; name is valid only until it does.
func (s *state) eachField(visit func(name []byte) error) error {
	if !s.in.Take('{') {
		return s.readEmptyArray()
	}

	s.depth++
	if s.depth > maxDepth {
		return errDepth
	}

	for first := true; ; first = false {
		if more, err := s.nextItem(first, '}'); !more {
			s.depth--
			return err
		}

		at := s.in.At
		name, err := s.readString()
		if err != nil || !s.in.TakeColon() {
			return errSyntax
		}

		if err := visit(name); err != nil {
			again := s.in
			again.At = at
			name, _ = again.AppendString(nil)
			return inField(string(name), err)
		}
	}
}

// readEmptyArray accepts [] in place of an object. PHP writes an empty associative array that way.
func (s *state) readEmptyArray() error {
	in := s.in
	opened := in.Take('[')
	in.SkipSpace()

	if !opened || !in.Take(']') {
		return expected("an object")
	}

	s.in = in
	return nil
}

// eachElement encodes the elements of an array and returns their number.
func (s *state) eachElement(encode encodeFunc) (int, error) {
	if !s.in.Take('[') {
		return 0, expected("an array")
	}

	s.depth++
	if s.depth > maxDepth {
		return 0, errDepth
	}

	for n := 0; ; n++ {
		if more, err := s.nextItem(n == 0, ']'); !more {
			s.depth--
			return n, err
		}
		if err := encode(s); err != nil {
			return n, inField(strconv.Itoa(n), err)
		}
	}
}

// eachEntry encodes an object as a map and returns the number of entries. encode returns the
// position of the encoded key. Duplicate keys are an error, because readers would keep only one.
func (s *state) eachEntry(encode func(key []byte) (span, error)) (int, error) {
	base := len(s.spans)
	err := s.eachField(func(key []byte) error {
		at, err := encode(key)
		s.spans = append(s.spans, at)
		return err
	})

	keys := s.spans[base:]
	s.spans = s.spans[:base]
	if err != nil {
		return 0, err
	}

	compare := func(a, b span) int { return bytes.Compare(s.out[a.start:a.end], s.out[b.start:b.end]) }
	slices.SortFunc(keys, compare)

	for i := 1; i < len(keys); i++ {
		if compare(keys[i-1], keys[i]) == 0 {
			return 0, expected("distinct map keys")
		}
	}

	return len(keys), nil
}

// nextItem advances to the next item of an array or object, or past its closing bracket.
func (s *state) nextItem(first bool, closing byte) (more bool, err error) {
	if len(s.out) > s.limit {
		return false, ErrTooLarge
	}

	more, ok := s.in.NextItem(first, closing)
	if !ok {
		return false, errSyntax
	}
	return more, nil
}

// reserveVarint appends a placeholder for a length or count, and returns the offset after it.
func (s *state) reserveVarint() int {
	s.out = append(s.out, 0)
	return len(s.out)
}

// setVarint fills the placeholder that precedes start, and moves the following bytes if necessary.
func (s *state) setVarint(start int, v uint64) {
	if v < 0x80 {
		s.out[start-1] = byte(v)
		return
	}
	var buf [binary.MaxVarintLen64]byte
	s.out = slices.Replace(s.out, start-1, start, binary.AppendUvarint(buf[:0], v)...)
}

// lengthPrefixed precedes a value with its length. shift is 1 for Avro's zigzag varints, and 0 for
// Protobuf's unsigned ones.
func lengthPrefixed(shift uint, encode encodeFunc) encodeFunc {
	return func(s *state) error {
		start := s.reserveVarint()
		if err := encode(s); err != nil {
			return err
		}
		s.setVarint(start, uint64(len(s.out)-start)<<shift)
		return nil
	}
}
