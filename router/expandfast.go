package router

import (
	"bytes"
	"slices"

	"walrelay/internal/textscan"
)

// simple reports whether all strings in a JSON text can be copied verbatim: it has no escapes and
// no four-byte UTF-8 sequences.
func simple(text []byte) bool {
	for _, c := range []byte{'\\', 0xF0, 0xF1, 0xF2, 0xF3, 0xF4} {
		if bytes.IndexByte(text, c) >= 0 {
			return false
		}
	}
	return true
}

// equalSchemas reports whether two schemas have the same fields in the same order, recursively.
func (e *expander) equalSchemas(a, b int32) bool {
	for a != 0 && b != 0 {
		s := &e.shapes[a]
		t := &e.shapes[b]
		if s.kind != t.kind || !e.same(s.name, t.name) || s.child != t.child && !e.equalSchemas(s.child, t.child) {
			return false
		}
		a = s.next
		b = t.next
	}
	return a == b
}

// appendString re-encodes a quoted JSON string like appendQuoted.
func (e *expander) appendString(dst, text []byte) []byte {
	if e.simple || !slices.ContainsFunc(text, func(c byte) bool { return c == '\\' || c >= 0xF0 }) {
		return append(dst, text...)
	}

	o := textscan.Reader{Text: text}
	e.scratch, _ = o.AppendString(e.scratch[:0]) // validated during parsing
	return appendQuoted(dst, e.scratch)
}
