// Package serde converts JSON payloads to Avro and Protobuf. Users may not rely on this package.
//
// A schema is compiled to a tree of functions that read JSON text and write the binary encoding
// in one pass, without building intermediate values.
package serde

import (
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync"

	"walrelay/internal/textscan"
)

const (
	maxDepth       = 100      // nested objects and arrays
	maxPooledInput = 64 << 10 // bytes; scratch space for larger payloads is not retained
	maxNameInError = 100      // characters of a field name from the payload
)

// ErrTooLarge means that the encoding exceeds the limit passed to Append.
var ErrTooLarge = errors.New("the encoded value is too large")

var (
	errSyntax    = errors.New("invalid JSON")
	errUnknown   = errors.New("not in the schema")
	errMissing   = errors.New("required, but missing")
	errDuplicate = errors.New("occurs more than once")
	errDepth     = fmt.Errorf("nested more than %d levels deep", maxDepth)
)

// Source is a referenced schema. Name is the import path of a Protobuf file.
type Source struct{ Name, Text string }

// An Encoder converts JSON to one schema. It is deterministic and safe for concurrent use.
type Encoder struct {
	header []byte // Protobuf message indexes
	root   encodeFunc
}

// encodeFunc consumes one JSON value from s.in and appends its encoding to s.out.
type encodeFunc func(s *state) error

// state belongs to one call of Append.
type state struct {
	in      textscan.Reader
	out     []byte
	limit   int // maximum length of out
	depth   int
	retries int // input bytes that may still be reread to try other union branches

	// Fields that the payload omitted: in all records so far, and in the last complete one.
	omitted, omittedByLast int

	spans     []span // stack: the fields of each open record, and the keys of each open map
	unescaped []byte
	digits    []byte
}

// span is a range of state.out.
type span struct {
	start, end int
	seen       bool
}

var states = sync.Pool{New: func() any { return new(state) }}

// Append appends the part of the Confluent wire format that follows the schema id. limit bounds
// the result in bytes, because defaults can make it much larger than the payload. Errors name the
// field, but never contain its value.
func (e *Encoder) Append(dst, payload []byte, limit int) ([]byte, error) {
	s := states.Get().(*state)
	s.in = textscan.Reader{Text: payload}
	s.out = append(dst, e.header...)
	s.limit = limit
	s.depth = 0
	s.omitted = 0
	s.spans = s.spans[:0]
	s.retries = retriesPerByte * len(payload)
	s.in.SkipSpace()

	err := e.root(s)
	s.in.SkipSpace()
	if err == nil && s.in.At < len(payload) {
		err = errSyntax
	}
	if err == nil && len(s.out) > limit {
		err = ErrTooLarge
	}
	if err == nil {
		dst = s.out
	}

	s.in.Text = nil
	s.out = nil
	if len(payload) <= maxPooledInput {
		states.Put(s)
	}

	return dst, err
}

// fieldError adds the location in the payload to an error.
type fieldError struct {
	path []string // innermost first
	err  error
}

func (e *fieldError) Unwrap() error { return e.err }

func (e *fieldError) Error() string {
	var path strings.Builder
	for _, name := range slices.Backward(e.path) {
		fmt.Fprintf(&path, "/%.*s", maxNameInError, name)
	}
	return fmt.Sprintf("field %q: %v", path.String(), e.err)
}

// inField prepends a field name or an array index to the location of err.
func inField(name string, err error) error {
	located, ok := err.(*fieldError)
	if !ok {
		located = &fieldError{err: err}
	}
	located.path = append(located.path, name)
	return located
}

// expected is the error for a value of the wrong type or range.
type expected string

func (e expected) Error() string { return "expected " + string(e) }
