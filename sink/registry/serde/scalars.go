package serde

import (
	"bytes"
	"encoding/base64"
	"encoding/binary"
	"encoding/hex"
	"math"
	"math/big"
	"slices"
	"strconv"
	"unicode/utf8"
	"unsafe"

	"walrelay/internal/textscan"
)

// maxDigits bounds the digits and the exponent of an exact number.
const maxDigits = 1000

// view returns b as a string without copying. The string must not be retained.
func view(b []byte) string { return unsafe.String(unsafe.SliceData(b), len(b)) }

// literalBytes marks the ASCII characters that need no escape in a JSON string.
var literalBytes = func() (table [256]bool) {
	for c := ' '; c < utf8.RuneSelf; c++ {
		table[c] = c != '"' && c != '\\'
	}
	return table
}()

// readString returns a string's content, which is valid until the next call.
func (s *state) readString() ([]byte, error) {
	if s.in.Next() != '"' {
		return nil, expected("a string")
	}

	rest := s.in.Text[s.in.At+1:]
	for i, c := range rest {
		if literalBytes[c] {
			continue
		}
		if c != '"' {
			break
		}
		s.in.At += i + 2
		return rest[:i], nil
	}

	start := s.in.At
	var ok bool
	s.unescaped, ok = s.in.AppendString(s.unescaped[:0])
	if !ok {
		return nil, errSyntax
	}
	if !utf8.Valid(s.unescaped) || hasLoneSurrogate(s.in.Text[start:s.in.At], s.unescaped) {
		return nil, expected("valid Unicode")
	}

	return s.unescaped, nil
}

// hasLoneSurrogate reports whether unescaping introduced a replacement character.
func hasLoneSurrogate(quoted, unescaped []byte) bool {
	replacement := []byte(string(utf8.RuneError))
	n := bytes.Count(unescaped, replacement)
	return n > 0 && n > bytes.Count(quoted, replacement)+bytes.Count(bytes.ToLower(quoted), []byte("\\u"+"fffd"))
}

// readNumber returns the text of a number. It may be quoted, as JavaScript needs above 2^53.
func (s *state) readNumber() (text []byte, ok bool) {
	quoted := s.in.Take('"')
	start := s.in.At
	if c := s.in.Next(); c != '-' && (c < '0' || c > '9') || !s.in.SkipValue(1) {
		return nil, false
	}

	text = s.in.Text[start:s.in.At]
	return text, !quoted || s.in.Take('"')
}

// decimal is the exact number ±digits × 10^-scale. digits has no leading zeros.
type decimal struct {
	negative bool
	digits   []byte
	scale    int
}

// readDecimal returns a number whose digits are valid until the next call.
func (s *state) readDecimal() (d decimal, ok bool) {
	text, ok := s.readNumber()
	if !ok || len(text) > maxDigits {
		return d, false
	}
	if s.digits == nil {
		s.digits = make([]byte, 0, maxDigits)
	}

	d.digits = s.digits
	fraction := 0
	for i, c := range text {
		switch c {
		case '-':
			d.negative = true
		case '.':
			fraction = 1
		case 'e', 'E':
			exponent, err := strconv.Atoi(view(text[i+1:]))
			d.scale -= exponent
			return d, err == nil && -maxDigits <= exponent && exponent <= maxDigits
		default:
			d.scale += fraction
			if c != '0' || len(d.digits) > 0 {
				d.digits = append(d.digits, c)
			}
		}
	}

	return d, true
}

// rescale changes the scale. It returns false if that would round or exceed precision digits.
func (d *decimal) rescale(scale, precision int) bool {
	if len(d.digits) == 0 {
		d.scale = scale
		return true
	}
	if len(d.digits)+scale-d.scale > precision {
		return false
	}

	for ; d.scale < scale; d.scale++ {
		d.digits = append(d.digits, '0')
	}

	for ; d.scale > scale && d.digits[len(d.digits)-1] == '0'; d.scale-- {
		d.digits = d.digits[:len(d.digits)-1]
	}

	return d.scale == scale
}

// magnitude returns the digits as an integer, if they fit.
func (d *decimal) magnitude() (n uint64, ok bool) {
	if len(d.digits) >= uint64Digits {
		n, err := strconv.ParseUint(view(d.digits), 10, 64)
		return n, err == nil
	}

	for _, c := range d.digits {
		n = n*10 + uint64(c-'0')
	}
	return n, true
}

const uint64Digits = 20

// appendUnscaled appends the signed digits in big-endian two's complement, in at least size bytes.
func (d *decimal) appendUnscaled(dst []byte, size int) []byte {
	start := len(dst)
	for range size { // sign extension
		dst = append(dst, 0)
	}

	if n, ok := d.magnitude(); ok {
		dst = binary.BigEndian.AppendUint64(dst, n)
	} else {
		n, _ := new(big.Int).SetString(string(d.digits), 10)
		dst = append(dst, n.Bytes()...)
	}

	b := dst[start:]
	if d.negative {
		carry := 1
		for i := range slices.Backward(b) {
			carry += int(^b[i])
			b[i] = byte(carry)
			carry = carry >> 8
		}
	}

	for len(b) > size && int8(b[0]) == int8(b[1])>>7 {
		b = b[1:]
	}

	return append(dst[:start], b...)
}

// integerType is a range of integers, given by the magnitudes of its bounds.
type integerType struct {
	negative, positive uint64
	mismatch           error
}

var (
	int32Type  = &integerType{-math.MinInt32, math.MaxInt32, expected("a 32-bit integer")}
	int64Type  = &integerType{-math.MinInt64, math.MaxInt64, expected("a 64-bit integer")}
	uint32Type = &integerType{0, math.MaxUint32, expected("an unsigned 32-bit integer")}
	uint64Type = &integerType{0, math.MaxUint64, expected("an unsigned 64-bit integer")}
)

// readInteger returns an integer in two's complement. It accepts 1.0 and 1e3, but never rounds.
func (s *state) readInteger(t *integerType) (uint64, error) {
	if d, ok := s.readDecimal(); ok && d.rescale(0, uint64Digits) {
		switch n, ok := d.magnitude(); {
		case ok && d.negative && n <= t.negative:
			return -n, nil
		case ok && !d.negative && n <= t.positive:
			return n, nil
		}
	}
	return 0, t.mismatch
}

func integer(t *integerType, write func([]byte, uint64) []byte) encodeFunc {
	return func(s *state) error {
		n, err := s.readInteger(t)
		s.out = write(s.out, n)
		return err
	}
}

func appendZigzag(dst []byte, n uint64) []byte { return binary.AppendVarint(dst, int64(n)) }
func appendFixed32(dst []byte, n uint64) []byte {
	return binary.LittleEndian.AppendUint32(dst, uint32(n))
}
func (s *state) readFloat(bits int) (float64, error) {
	switch {
	case s.in.Next() != '"':
	case s.in.TakeLiteral(`"NaN"`):
		return math.NaN(), nil
	case s.in.TakeLiteral(`"Infinity"`):
		return math.Inf(1), nil
	case s.in.TakeLiteral(`"-Infinity"`):
		return math.Inf(-1), nil
	}

	if text, ok := s.readNumber(); ok {
		if f, err := strconv.ParseFloat(view(text), bits); err == nil {
			if bits == 64 && math.Abs(f) >= 1<<53 && roundsInteger(text, f) {
				return 0, expected("a number that a double can hold without rounding")
			}
			return f, nil
		}
	}

	return 0, expected("a number in the range of the floating-point type")
}

// roundsInteger reports whether text is a 64-bit integer, probably an id, that differs from both
// the exact and the shortest decimal form of f.
func roundsInteger(text []byte, f float64) bool {
	_, err := strconv.ParseUint(view(bytes.TrimPrefix(text, []byte("-"))), 10, 64)
	return err == nil && view(text) != strconv.FormatFloat(f, 'f', 0, 64) && view(text) != strconv.FormatFloat(f, 'f', -1, 64)
}

func encodeFloat(s *state) error {
	f, err := s.readFloat(32)
	s.out = appendFixed32(s.out, uint64(math.Float32bits(float32(f))))
	return err
}

func encodeDouble(s *state) error {
	f, err := s.readFloat(64)
	s.out = binary.LittleEndian.AppendUint64(s.out, math.Float64bits(f))
	return err
}

func encodeBool(s *state) error {
	switch {
	case s.in.TakeLiteral("false"):
		s.out = append(s.out, 0)
	case s.in.TakeLiteral("true"):
		s.out = append(s.out, 1)
	default:
		return expected("true or false")
	}
	return nil
}

// encodeText appends a string without its length.
func encodeText(s *state) error {
	text, err := s.readString()
	s.out = append(s.out, text...)
	return err
}

// encodeBytes appends decoded bytes without their length. It accepts both base64 alphabets, and
// PostgreSQL's hex format, whose backslash is in neither.
func encodeBytes(s *state) error {
	text, err := s.readString()
	switch {
	case err != nil:
	case bytes.HasPrefix(text, []byte(`\x`)):
		s.out, err = hex.AppendDecode(s.out, text[2:])
	case bytes.ContainsAny(text, "-_"):
		s.out, err = base64.RawURLEncoding.AppendDecode(s.out, bytes.TrimRight(text, "=\r\n"))
	default:
		s.out, err = base64.RawStdEncoding.AppendDecode(s.out, bytes.TrimRight(text, "=\r\n"))
	}
	if err != nil {
		return expected(`a base64 string, or \x and hexadecimal digits`)
	}

	return nil
}

// encodeFrom encodes text as if it were the next value of the payload.
func (s *state) encodeFrom(text []byte, encode encodeFunc) error {
	payload := s.in
	s.in = textscan.Reader{Text: text}
	err := encode(s)
	if err == nil && s.in.At < len(text) {
		err = errSyntax
	}

	s.in = payload
	return err
}
