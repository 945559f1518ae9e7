package router

import (
	"bytes"
	"encoding/base64"
	"encoding/binary"
	"math"
	"slices"
	"strconv"
	"unicode/utf16"
	"unicode/utf8"
)

// appendQuoted appends text as a JSON string the way Kafka Connect does. Characters above U+FFFF
// become upper-case surrogate escapes, and invalid UTF-8 becomes U+FFFD.
func appendQuoted(dst, text []byte) []byte {
	dst = append(dst, '"')
	run := 0 // start of the bytes not yet appended
	for i := 0; i < len(text); {
		for i+8 <= len(text) && plainWord(binary.LittleEndian.Uint64(text[i:])) {
			i += 8
		}

		if i == len(text) {
			break
		}

		c := text[i]
		if c >= ' ' && c < utf8.RuneSelf && c != '"' && c != '\\' {
			i++
			continue
		}
		if c == '"' || c == '\\' {
			dst = append(append(dst, text[run:i]...), '\\')
			run = i
			i++
			continue
		}

		r, size := utf8.DecodeRune(text[i:])
		if c >= utf8.RuneSelf && r <= 0xFFFF && size > 1 {
			i += size
			continue
		}

		dst = append(dst, text[run:i]...)
		dst = appendEscaped(dst, r)
		i += size
		run = i
	}

	dst = append(dst, text[run:]...)
	return append(dst, '"')
}

// plainWord reports whether eight bytes are all ASCII and need no escaping. Each term sets a byte's
// top bit for one case: non-ASCII, control character, quote, backslash.
func plainWord(w uint64) bool {
	const (
		ones = 0x0101010101010101
		tops = 0x8080808080808080
	)
	return (w|(w-ones*' ')|((w^ones*'"')-ones)|((w^ones*'\\')-ones))&tops == 0
}

func appendEscaped(dst []byte, r rune) []byte {
	switch r {
	case '\b':
		return append(dst, '\\', 'b')
	case '\f':
		return append(dst, '\\', 'f')
	case '\n':
		return append(dst, '\\', 'n')
	case '\r':
		return append(dst, '\\', 'r')
	case '\t':
		return append(dst, '\\', 't')
	case utf8.RuneError:
		return utf8.AppendRune(dst, r)
	}

	if r > 0xFFFF {
		high, low := utf16.EncodeRune(r)
		return appendUnit(appendUnit(dst, high), low)
	}

	return appendUnit(dst, r)
}

// appendUnit appends the escape of one UTF-16 code unit.
func appendUnit(dst []byte, r rune) []byte {
	const digits = "0123456789ABCDEF"
	return append(dst, '\\', 'u', digits[r>>12&15], digits[r>>8&15], digits[r>>4&15], digits[r&15])
}

func appendBase64(dst, b []byte) []byte {
	return base64.StdEncoding.AppendEncode(dst, b)
}

// appendDouble appends f as Java prints it: 1.0, 1.0E7, 1.0E-4.
func appendDouble(dst []byte, f float64, bits int) []byte {
	switch {
	case math.IsNaN(f):
		return append(dst, "NaN"...)
	case math.IsInf(f, 0):
		if f < 0 {
			dst = append(dst, '-')
		}
		return append(dst, "Infinity"...)
	}

	var scratch [32]byte
	format := byte('f')
	if size := math.Abs(f); size != 0 && (size < 1e-3 || size >= 1e7) {
		format = 'e'
	}

	digits, exponent, scientific := bytes.Cut(strconv.AppendFloat(scratch[:0], f, format, -1, bits), []byte("e")) // 1.5e+07
	dst = append(dst, digits...)
	if !slices.Contains(digits, '.') {
		dst = append(dst, ".0"...)
	}
	if !scientific {
		return dst
	}

	dst = append(dst, 'E')
	if exponent[0] == '-' {
		dst = append(dst, '-')
	}

	return append(dst, bytes.TrimLeft(exponent[1:], "0")...)
}
