// Package valuehash lets doctor and audit recognize a row's value in the record of another producer, whose
// serializer may write the same JSON differently.
package valuehash

import (
	"bytes"
	"hash/maphash"
	"strconv"

	"walrelay/internal/textscan"
)

// The seed is random, so a collision does not recur in the next process.
var seed = maphash.MakeSeed()

// Of returns the hash of a record value. Values that are equal as JSON have the same hash, whatever their white
// space, order of fields, escapes and notation of numbers. Other values are compared as bytes, and nil is a tombstone.
func Of(value []byte) uint64 {
	if value == nil {
		return 0
	}

	h := hasher{Reader: textscan.Reader{Text: value}}
	h.SkipSpace()
	sum, ok := h.value(1)
	h.SkipSpace()

	if !ok || h.At < len(value) {
		return tagged('b', value)
	}
	return sum
}

func combine(kind byte, a, b uint64) uint64 {
	return maphash.Comparable(seed, [3]uint64{uint64(kind), a, b})
}

func tagged(kind byte, text []byte) uint64 { return combine(kind, maphash.Bytes(seed, text), 0) }

type hasher struct {
	textscan.Reader
	buf []byte
}

func (h *hasher) value(depth int) (sum uint64, ok bool) {
	switch start := h.At; {
	case depth > textscan.MaxDepth:
		return 0, false
	case h.Next() == '"':
		return h.text()
	case h.Take('{'):
		return h.object(depth)
	case h.Take('['):
		return h.array(depth)
	case !h.SkipValue(depth):
		return 0, false
	case h.Text[start] > '9': // true, false or null
		return tagged('l', h.Text[start:h.At]), true
	default:
		return h.number(h.Text[start:h.At]), true
	}
}

func (h *hasher) text() (sum uint64, ok bool) {
	h.buf, ok = h.AppendString(h.buf[:0])
	return tagged('s', h.buf), ok
}

// object adds up the hashes of the fields, so that their order does not matter.
func (h *hasher) object(depth int) (sum uint64, ok bool) {
	for first := true; ; first = false {
		if more, ok := h.NextItem(first, '}'); !ok || !more {
			return combine('o', sum, 0), ok
		}

		name, ok := h.text()
		if !ok || !h.TakeColon() {
			return 0, false
		}

		value, ok := h.value(depth + 1)
		if !ok {
			return 0, false
		}
		sum += combine('f', name, value)
	}
}

func (h *hasher) array(depth int) (sum uint64, ok bool) {
	for first := true; ; first = false {
		if more, ok := h.NextItem(first, ']'); !ok || !more {
			return combine('a', sum, 0), ok
		}
		value, ok := h.value(depth + 1)
		if !ok {
			return 0, false
		}
		sum = combine('e', sum, value)
	}
}

// number hashes the significant digits and the exponent. A float64 would make large ids equal.
func (h *hasher) number(text []byte) uint64 {
	mantissa := text
	var exponent int64
	if at := bytes.IndexAny(text, "eE"); at >= 0 {
		n, err := strconv.ParseInt(string(text[at+1:]), 10, 32)
		if err != nil {
			return tagged('l', text)
		}
		mantissa = text[:at]
		exponent = n
	}

	sign := byte('+')
	if mantissa[0] == '-' {
		sign = '-'
		mantissa = mantissa[1:]
	}

	whole, fraction, _ := bytes.Cut(mantissa, []byte("."))
	h.buf = append(append(h.buf[:0], whole...), fraction...)
	digits := bytes.TrimRight(h.buf, "0")
	if len(digits) == 0 {
		return tagged('+', nil)
	}

	return combine(sign, maphash.Bytes(seed, bytes.TrimLeft(digits, "0")), uint64(exponent+int64(len(whole)-len(digits))))
}
