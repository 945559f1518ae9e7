// Package textscan scans JSON, dates and times without building values.
package textscan

import (
	"encoding/binary"
	"encoding/hex"
	"math/bits"
	"unicode/utf16"
	"unicode/utf8"
)

// MaxDepth is how deep arrays and objects may be nested, as in encoding/json. PostgreSQL's default
// max_stack_depth stops earlier.
const MaxDepth = 10_000

// Reader scans Text; At is the offset of the next byte. Unlike encoding/json, it yields both raw
// values and unescaped strings without allocating.
type Reader struct {
	Text []byte
	At   int
}

// Next peeks at the next byte. It returns 0, which starts no JSON token, at the end of the text.
func (r *Reader) Next() byte {
	if r.At < len(r.Text) {
		return r.Text[r.At]
	}
	return 0
}

func (r *Reader) Take(c byte) bool {
	if r.Next() != c {
		return false
	}
	r.At++
	return true
}

func (r *Reader) TakeLiteral(s string) bool {
	if end := r.At + len(s); end <= len(r.Text) && string(r.Text[r.At:end]) == s {
		r.At = end
		return true
	}
	return false
}

func (r *Reader) SkipSpace() {
	for {
		switch r.Next() {
		case ' ', '\t', '\r', '\n':
			r.At++
		default:
			return
		}
	}
}

// NextItem advances to the next item of an array or object, or past its closing bracket. ok is false
// for invalid JSON.
func (r *Reader) NextItem(first bool, closing byte) (more, ok bool) {
	r.SkipSpace()
	if r.Take(closing) {
		return false, true
	}

	more = first || r.Take(',')
	r.SkipSpace()
	return more, more
}

// TakeColon advances from the end of a field's name to its value.
func (r *Reader) TakeColon() bool {
	r.SkipSpace()
	ok := r.Take(':')
	r.SkipSpace()
	return ok
}

// SkipValue skips one value at the given nesting depth and reports whether it is valid.
func (r *Reader) SkipValue(level int) bool {
	switch r.Next() {
	case '{':
		return r.skipList(level, '}')
	case '[':
		return r.skipList(level, ']')
	case '"':
		return r.skipString()
	case 't':
		return r.TakeLiteral("true")
	case 'f':
		return r.TakeLiteral("false")
	case 'n':
		return r.TakeLiteral("null")
	}
	return r.skipNumber()
}

// skipList skips the array or object that ends with closing.
func (r *Reader) skipList(level int, closing byte) bool {
	if level > MaxDepth {
		return false
	}

	r.At++
	for first := true; ; first = false {
		if more, ok := r.NextItem(first, closing); !more {
			return ok
		}
		if closing == '}' && (!r.skipString() || !r.TakeColon()) || !r.SkipValue(level+1) {
			return false
		}
	}
}

func (r *Reader) skipNumber() bool {
	r.Take('-')
	if !r.Take('0') && !r.skipDigits() {
		return false
	}
	if r.Take('.') && !r.skipDigits() {
		return false
	}
	if r.Take('e') || r.Take('E') {
		_ = r.Take('+') || r.Take('-')
		return r.skipDigits()
	}
	return true
}

// skipDigits skips digits and reports whether there was at least one.
func (r *Reader) skipDigits() bool {
	start := r.At
	for c := r.Next(); '0' <= c && c <= '9'; c = r.Next() {
		r.At++
	}
	return r.At > start
}

func (r *Reader) skipString() bool {
	if !r.Take('"') {
		return false
	}

	for r.At < len(r.Text) {
		switch c := r.Text[r.At]; {
		case c == '"':
			r.At++
			return true
		case c < ' ':
			return false
		case c == '\\':
			if _, ok := r.takeEscape(); !ok {
				return false
			}
		default:
			r.At += 1 + plainWords(r.Text[r.At+1:])
		}
	}

	return false
}

// plainWords returns a number of leading bytes that are not a quote, a backslash or a control
// character. It tests eight at a time, and leaves a shorter remainder to the caller.
func plainWords(text []byte) (n int) {
	const (
		ones     = 0x0101010101010101
		highBits = 0x8080808080808080
	)
	for ; n+8 <= len(text); n += 8 {
		word := binary.LittleEndian.Uint64(text[n:])
		// A subtraction borrows at the first such byte, which sets its high bit.
		if special := ((word - ones*' ') | ((word ^ ones*'"') - ones) | ((word ^ ones*'\\') - ones)) &^ word & highBits; special != 0 {
			return n + bits.TrailingZeros64(special)/8
		}
	}
	return n
}

// AppendString consumes a string and appends its unescaped value, which is never longer than the
// input. Invalid UTF-8, as from a SQL_ASCII database, is copied unchanged.
func (r *Reader) AppendString(dst []byte) ([]byte, bool) {
	if !r.Take('"') {
		return dst, false
	}

	run := r.At // start of what has not been appended yet
	for r.At < len(r.Text) {
		switch c := r.Text[r.At]; {
		case c == '"':
			dst = append(dst, r.Text[run:r.At]...)
			r.At++
			return dst, true
		case c < ' ':
			return dst, false
		case c == '\\':
			dst = append(dst, r.Text[run:r.At]...)
			char, ok := r.takeEscape()
			if !ok {
				return dst, false
			}
			dst = utf8.AppendRune(dst, char)
			run = r.At
		default:
			r.At += 1 + plainWords(r.Text[r.At+1:])
		}
	}

	return dst, false
}

// takeEscape consumes one escape sequence, or two if they form a surrogate pair.
func (r *Reader) takeEscape() (rune, bool) {
	r.At++
	c := r.Next()
	r.At++

	switch c {
	case '"', '\\', '/':
		return rune(c), true
	case 'b':
		return '\b', true
	case 'f':
		return '\f', true
	case 'n':
		return '\n', true
	case 'r':
		return '\r', true
	case 't':
		return '\t', true
	case 'u':
		return r.takeUnicode()
	}

	r.At--
	return 0, false
}

// takeUnicode consumes the digits after \u. An unpaired surrogate yields U+FFFD.
func (r *Reader) takeUnicode() (rune, bool) {
	first, ok := hex4(r.Text[r.At:])
	if !ok {
		return 0, false
	}

	r.At += 4
	if !utf16.IsSurrogate(first) {
		return first, true
	}
	if !r.TakeLiteral(`\u`) {
		return utf8.RuneError, true
	}

	if second, ok := hex4(r.Text[r.At:]); ok {
		if pair := utf16.DecodeRune(first, second); pair != utf8.RuneError {
			r.At += 4
			return pair, true
		}
	}

	r.At -= len(`\u`) // not a pair: parse the second escape separately
	return utf8.RuneError, true
}

func hex4(b []byte) (rune, bool) {
	var unit [2]byte
	n, err := hex.Decode(unit[:], b[:min(len(b), 4)])
	return rune(unit[0])<<8 | rune(unit[1]), err == nil && n == len(unit)
}

// Valid reports whether text is one JSON value.
func Valid(text []byte) bool {
	o := Reader{Text: text}
	o.SkipSpace()
	valid := o.SkipValue(1)
	o.SkipSpace()
	return valid && o.At == len(text)
}

// Member returns the value at a path of field names. A string is unescaped and appended to dst; any
// other value is returned as raw text. value is nil if the field is missing or null, and ok is
// false if the scanned text is invalid JSON.
func Member(text []byte, path []string, dst []byte) (value []byte, quoted, ok bool) {
	o := Reader{Text: text}
	if found, ok := o.findPath(path, dst); !found {
		return nil, false, ok
	}
	if o.TakeLiteral("null") {
		return nil, false, true
	}

	if o.Next() == '"' {
		from := len(dst)
		dst, ok = o.AppendString(dst)
		if !ok {
			return nil, false, false
		}
		return dst[from:len(dst):len(dst)], true, true
	}

	from := o.At
	if !o.SkipValue(1) {
		return nil, false, false
	}

	return text[from:o.At:o.At], false, true
}

// findPath calls find for each name of a path.
func (r *Reader) findPath(path []string, buf []byte) (found, ok bool) {
	r.SkipSpace()
	for _, name := range path {
		if found, ok := r.find(name, buf); !found {
			return false, ok
		}
	}
	return true, true
}

// find advances from the start of an object to the value of the named field. ok is false for
// invalid JSON.
func (r *Reader) find(name string, buf []byte) (found, ok bool) {
	if !r.Take('{') {
		return false, r.SkipValue(1)
	}

	for r.SkipSpace(); !r.Take('}'); r.SkipSpace() {
		key, ok := r.AppendString(buf[len(buf):])
		if !ok || !r.TakeColon() {
			return false, false
		}
		if string(key) == name {
			return true, true
		}
		if !r.SkipValue(2) {
			return false, false
		}

		r.SkipSpace()
		if !r.Take(',') && r.Next() != '}' {
			return false, false
		}
	}

	return false, true
}

// Raw returns the raw text of the value at path, including any quotes, or nil if it is missing.
func Raw(text []byte, path []string) []byte {
	o := Reader{Text: text}
	found, _ := o.findPath(path, nil)
	from := o.At

	if !found || !o.SkipValue(1) {
		return nil
	}
	return text[from:o.At:o.At]
}
