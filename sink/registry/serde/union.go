package serde

import (
	"cmp"
	"encoding/binary"
	"errors"
	"fmt"
	"slices"
	"strings"
)

// retriesPerByte bounds backtracking, which is exponential for recursive unions of similar records.
const retriesPerByte = 256

var errAmbiguous = errors.New(`too many union branches to try: name them, as in {"TypeName": {...}}`)

// union selects the branch of an Avro union by trying those that suit the JSON value.
type union struct {
	branches []*branch
	mismatch error

	// The candidates for each JSON type, in order of preference.
	null, boolean, number, text, array, object []*branch
}

type branch struct {
	index int64
	typ   *avroType
}

func (b *branch) encode(s *state) error {
	s.out = binary.AppendVarint(s.out, b.index)
	return b.typ.encode(s)
}

func (c *avroCompiler) union(n *avroNode) *union {
	u := &union{}
	var names []string
	for i, node := range n.branches {
		t := c.compile(node)
		if t.kind == "union" || slices.ContainsFunc(u.branches, func(b *branch) bool { return b.typ.name == t.name && b.typ.kind == t.kind }) {
			c.err = cmp.Or(c.err, fmt.Errorf("a union contains another union, or %q twice", t.name))
		}
		u.branches = append(u.branches, &branch{int64(i), t})
		names = append(names, t.name)
	}

	u.mismatch = expected(strings.Join(names, " or "))
	u.null = u.ofKinds("null")
	u.boolean = u.ofKinds("boolean")

	// A time precedes a date, because [12,1,5] is unlikely to be in the year 12.
	u.array = u.ofKinds("array", "map", "record", "time-millis", "time-micros", "date",
		"local-timestamp-millis", "local-timestamp-micros", "local-timestamp-nanos")
	u.object = u.ofKinds("record", "map", "timestamp-millis", "timestamp-micros", "timestamp-nanos", "date")

	// Exact types precede those that round, and a string stays a string if it can.
	u.number = u.ofKinds("int", "long", "decimal", "big-decimal", "double", "float")
	u.text = u.ofKinds("enum", "string", "int", "long", "decimal", "big-decimal", "double", "float", "fixed", "bytes")
	return u
}

func (u *union) ofKinds(kinds ...string) (found []*branch) {
	for _, kind := range kinds {
		for _, b := range u.branches {
			if (b.typ.kind == kind || b.typ.logical == kind) && !slices.Contains(found, b) {
				found = append(found, b)
			}
		}
	}
	return found
}

// find returns the branch with this full name or unique unqualified name, or nil.
func (u *union) find(name string) *branch {
	var unqualified []*branch
	for _, b := range u.branches {
		if b.typ.name == name {
			return b
		}
		if strings.HasSuffix(b.typ.name, "."+name) {
			unqualified = append(unqualified, b)
		}
	}

	if len(unqualified) != 1 {
		return nil
	}

	return unqualified[0]
}

func (u *union) candidates(first byte) []*branch {
	switch first {
	case 'n':
		return u.null
	case 't', 'f':
		return u.boolean
	case '"':
		return u.text
	case '[':
		return u.array
	case '{':
		return u.object
	}
	return u.number
}

// encode uses the first branch that accepts the value, unless a later record matches it better. If
// none does, it returns the error of the one that read the most.
func (u *union) encode(s *state) error {
	at := s.in.At
	written := len(s.out)
	depth := s.depth
	omitted := s.omitted
	best := u.mismatch
	furthest := -1
	candidates := u.candidates(s.in.Next())
	for i, b := range candidates {
		err := b.encode(s)
		if err == nil && s.omitted > omitted && b.typ.kind == "record" {
			return preferExact(s, candidates[i+1:], at, written, omitted)
		}
		if err == nil || errors.Is(err, ErrTooLarge) {
			return err
		}

		s.retries -= s.in.At - at
		if s.retries < 0 {
			return errAmbiguous
		}
		if s.in.At > furthest {
			best = err
			furthest = s.in.At
		}

		s.in.At = at
		s.out = s.out[:written]
		s.depth = depth
		s.omitted = omitted
	}

	// Avro's own JSON encoding names the branch: {"string": "a"}.
	var named *branch
	err := s.eachField(func(name []byte) error {
		if named != nil {
			return errUnknown
		}
		named = u.find(string(name))
		if named == nil {
			return errUnknown
		}
		return named.encode(s)
	})

	if named != nil {
		return err
	}

	s.in.At = max(at, furthest)
	s.depth = depth
	return best
}

// preferExact is called after a record has accepted the value at s.in.Text[at:] with the help of
// defaults. It replaces the encoding at s.out[written:] with that of the first other record that
// needs none, or else with that of the first that needs them only in nested records. omitted is
// the count before the value.
func preferExact(s *state, others []*branch, at, written, omitted int) error {
	end := s.in.At
	depth := s.depth
	limit := s.limit
	total := s.omitted
	own := s.omittedByLast
	for _, b := range others {
		if b.typ.kind != "record" || total == omitted {
			break
		}

		kept := len(s.out)
		s.in.At = at
		s.omitted = omitted
		s.limit = limit + kept - written

		err := b.encode(s)
		s.retries -= s.in.At - at
		switch {
		case s.retries < 0:
			return errAmbiguous
		case errors.Is(err, ErrTooLarge):
			return err
		case err == nil && (s.omitted == omitted || s.omittedByLast == 0 && own > 0):
			s.out = append(s.out[:written], s.out[kept:]...)
			total = s.omitted
			own = 0
		default:
			s.out = s.out[:kept]
		}

		s.in.At = end
		s.depth = depth
		s.limit = limit
		s.omitted = total
	}
	return nil
}
