package textscan

// Time consumes the components of an ISO 8601 date or time from the left of Text.
// Bad is set at the first mismatch and stays set.
type Time struct {
	Text []byte
	Bad  bool
}

// Digits reads a number of at least low and at most high digits.
func (t *Time) Digits(low, high int) int {
	n := 0
	v := 0
	for n < len(t.Text) && n < high && t.Text[n] >= '0' && t.Text[n] <= '9' {
		v = v*10 + int(t.Text[n]-'0')
		n++
	}

	t.Text = t.Text[n:]
	t.Bad = t.Bad || n < low
	return v
}

// Has consumes c if it is next.
func (t *Time) Has(c byte) bool {
	if len(t.Text) == 0 || t.Text[0] != c {
		return false
	}
	t.Text = t.Text[1:]
	return true
}

// After consumes c followed by exactly n digits and returns their value.
func (t *Time) After(c byte, n int) int {
	if !t.Has(c) {
		t.Bad = true
	}
	return t.Digits(n, n)
}

// Fraction consumes an optional decimal fraction and scales it to the given number of digits: ".5"
// with 3 digits is 500.
func (t *Time) Fraction(digits int) int {
	if !t.Has('.') {
		return 0
	}
	return t.Decimals(digits)
}

// Decimals is like Fraction after the decimal point.
func (t *Time) Decimals(digits int) int {
	before := len(t.Text)
	v := t.Digits(1, digits)
	for n := before - len(t.Text); n < digits; n++ {
		v *= 10
	}
	return v
}
