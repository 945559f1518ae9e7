package serde

import (
	"bytes"
	"encoding/json"
	"strconv"
	"time"

	"walrelay/internal/textscan"
)

// timeKind is the meaning of a date or time. Each is represented as a time.Time in UTC.
type timeKind uint8

const (
	instant   timeKind = iota // has a time zone
	localTime                 // a date and a time without a time zone
	dateOnly
	timeOfDay // on 1970-01-01
)

var timeMismatches = [...]error{
	instant:   expected("an RFC 3339 timestamp with a time zone, such as 2026-01-31T12:00:00Z"),
	localTime: expected("a timestamp without a time zone, such as 2026-01-31T12:00:00"),
	dateOnly:  expected("a date such as 2026-01-31"),
	timeOfDay: expected("a time such as 12:00:00"),
}

const errTimeRange = expected("a timestamp in the range of the type")

// readTime reads a string, Jackson's array of components or PHP's DateTime object. It rejects a
// value if it would have to assume a time zone or a unit.
func (s *state) readTime(kind timeKind) (time.Time, error) {
	var t time.Time
	var ok bool
	switch s.in.Next() {
	case '"':
		text, _ := s.readString()
		t, ok = parseTime(text, kind)
	case '[':
		t, ok = s.readTimeArray(kind)
	case '{':
		t, ok = s.readPHPTime(kind)
	}

	if !ok {
		return t, timeMismatches[kind]
	}

	return t, nil
}

// civil is a date and a time: year, month, day, hour, minute, second and nanosecond.
type civil [7]int

var epoch = civil{1970, 1, 1}

// time returns false if a component is out of range.
func (c *civil) time() (time.Time, bool) {
	t := time.Date(c[0], time.Month(c[1]), c[2], c[3], c[4], c[5], c[6], time.UTC)
	return t, c[0] <= 9999 && 1 <= c[1] && c[1] <= 12 && c[3] < 24 && c[4] < 60 && c[5] < 60 && c[6] < 1e9 && t.Day() == c[2]
}

func parseTime(text []byte, kind timeKind) (time.Time, bool) {
	if kind == instant && len(text) > 0 && text[0] > '9' || bytes.HasPrefix(text, []byte("/")) {
		t, ok := parseOtherInstant(text)
		return t, ok && kind == instant
	}

	in := timeScanner{textscan.Time{Text: text}}
	c := epoch
	if kind != timeOfDay {
		c[0] = in.Digits(4, 4)
		c[1] = in.After('-', 2)
		c[2] = in.After('-', 2)
	}

	hasClock := kind == timeOfDay || in.Has('T') || in.Has(' ') || in.Has('t')
	offset := 0
	zoned := false
	if hasClock {
		in.clock(&c)
		offset, zoned = in.zone()
	}

	t, ok := c.time()
	ok = ok && !in.Bad && len(in.Text) == 0
	if kind == dateOnly { // platforms without a date type write midnight
		return t, ok && offset == 0 && c == civil{c[0], c[1], c[2]}
	}

	return t.Add(-time.Duration(offset) * time.Second), ok && hasClock && zoned == (kind == instant)
}

// timeScanner reads the variants of ISO 8601 that platforms write.
type timeScanner struct{ textscan.Time }

func isDigit(c byte) bool { return '0' <= c && c <= '9' }

// clock reads a time of day. Java omits the seconds if they are zero.
func (s *timeScanner) clock(c *civil) {
	c[3] = s.Digits(1, 2)
	c[4] = s.After(':', 2)
	if !s.Has(':') {
		return
	}

	c[5] = s.Digits(2, 2)
	if s.Has('.') || s.Has(',') {
		c[6] = s.Decimals(9)
		s.Digits(0, len(s.Text))
	}
}

// zone reads an optional time zone, and returns its offset in seconds east of UTC.
func (s *timeScanner) zone() (offset int, present bool) {
	if len(s.Text) == 0 {
		return 0, false
	}

	s.Has(' ')
	switch west := bytes.HasPrefix(s.Text, []byte("-")); {
	case s.Has('Z') || s.Has('z'):
	case bytes.HasPrefix(s.Text, []byte("UTC")) || bytes.HasPrefix(s.Text, []byte("GMT")):
		s.Text = s.Text[3:]
	case s.Has('+') || s.Has('-'):
		hours := s.Digits(2, 2)
		minutes := 0
		seconds := 0

		if s.Has(':') || len(s.Text) > 0 && isDigit(s.Text[0]) {
			minutes = s.Digits(2, 2)
		}
		if s.Has(':') { // PostgreSQL writes seconds for dates before standard time
			seconds = s.Digits(2, 2)
		}

		s.Bad = s.Bad || hours > 23 || minutes > 59 || seconds > 59
		offset = hours*3600 + minutes*60 + seconds
		if west {
			offset = -offset
		}
	default:
		s.Bad = true
	}

	if s.Has('[') { // Java adds the region, as in RFC 9557; the offset already determines the instant
		_, rest, closed := bytes.Cut(s.Text, []byte("]"))
		s.Text = rest
		s.Bad = s.Bad || !closed
	}

	return offset, true
}

// parseOtherInstant reads an HTTP or mail date, or .NET's /Date(milliseconds)/, in which an offset
// does not change the instant.
func parseOtherInstant(text []byte) (time.Time, bool) {
	if rest, ok := bytes.CutPrefix(text, []byte("/Date(")); ok {
		rest, ok = bytes.CutSuffix(rest, []byte(")/"))
		if at := bytes.LastIndexAny(rest, "+-"); at > 0 {
			suffix := timeScanner{textscan.Time{Text: rest[at:]}}
			suffix.zone()
			rest = rest[:at]
			ok = ok && !suffix.Bad && len(suffix.Text) == 0
		}

		millis, err := strconv.ParseInt(view(rest), 10, 64)
		t := time.UnixMilli(millis).UTC()
		return t, ok && err == nil && 0 <= t.Year() && t.Year() <= 9999
	}

	// The layouts have no zone abbreviation, because package time takes unknown ones for UTC.
	for _, layout := range [...]string{"Mon, 2 Jan 2006 15:04:05 GMT", "Mon, 2 Jan 2006 15:04:05 -0700"} {
		if t, err := time.Parse(layout, view(text)); err == nil {
			return t.UTC(), true
		}
	}

	return time.Time{}, false
}

// readTimeArray reads Jackson's form of LocalDate, LocalDateTime and LocalTime, such as [2026,1,31].
func (s *state) readTimeArray(kind timeKind) (time.Time, bool) {
	c := epoch
	components := c[:]
	least := 5
	switch kind {
	case instant:
		return time.Time{}, false
	case dateOnly:
		components = c[:3]
		least = 3
	case timeOfDay:
		components = c[3:]
		least = 2
	}

	s.in.Take('[')
	count := 0
	for ; ; count++ {
		more, err := s.nextItem(count == 0, ']')
		if err != nil || more && count == len(components) {
			return time.Time{}, false
		}
		if !more {
			break
		}

		n, err := s.readInteger(componentType)
		if err != nil {
			return time.Time{}, false
		}
		components[count] = int(n)
	}

	t, ok := c.time()
	// The fraction is in nanoseconds or milliseconds, depending on a setting of the writer.
	return t, ok && count >= least && (c[6] == 0 || c[6] >= 1000)
}

var componentType = &integerType{0, 1e9, errTimeRange}

// readPHPTime reads json_encode's form of a DateTime. Its zone must be UTC or an offset, because a
// region's local time is ambiguous when the clocks go back.
func (s *state) readPHPTime(kind timeKind) (time.Time, bool) {
	const maxBytes = 256
	start := s.in.At
	object := textscan.Reader{Text: s.in.Text[start:min(len(s.in.Text), start+maxBytes)]}
	if !object.SkipValue(1) {
		return time.Time{}, false
	}

	var php struct {
		Date     string `json:"date"`
		ZoneType int    `json:"timezone_type"`
		Zone     string `json:"timezone"`
	}

	decoder := json.NewDecoder(bytes.NewReader(object.Text[:object.At]))
	decoder.DisallowUnknownFields()
	if decoder.Decode(&php) != nil || php.ZoneType == 0 || php.Zone == "" {
		return time.Time{}, false
	}

	s.in.At += object.At
	return parseTime([]byte(php.Date+" "+php.Zone), kind)
}
