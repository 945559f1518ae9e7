package router

import (
	"time"

	"walrelay/internal/textscan"
)

// parseTime parses a date, timestamp or timestamptz in DateStyle ISO or RFC 3339. A time without an
// offset is UTC. It rejects infinity and BC dates.
func parseTime(text []byte) (time.Time, bool) {
	s := textscan.Time{Text: text}
	year := s.Digits(4, 6)
	month := s.After('-', 2)
	day := s.After('-', 2)

	var hour, minute, second, nano, offset int
	if s.Has(' ') || s.Has('T') {
		hour = s.Digits(2, 2)
		minute = s.After(':', 2)
		second = s.After(':', 2)
		nano = s.Fraction(9)
		offset = offsetOf(&s)
	}

	if s.Bad || len(s.Text) > 0 || month < 1 || month > 12 || day < 1 || hour > 24 || minute > 59 || second > 60 {
		return time.Time{}, false
	}

	at := time.Date(year, time.Month(month), day, hour, minute, second, nano, time.UTC)
	if time.Date(year, time.Month(month), day, 0, 0, 0, 0, time.UTC).Day() != day {
		return time.Time{}, false
	}

	return at.Add(-time.Duration(offset) * time.Second), true
}

// offsetOf parses Z or ±hh[:mm[:ss]] as seconds east of UTC.
func offsetOf(s *textscan.Time) int {
	sign := 1
	switch {
	case s.Has('Z'), len(s.Text) == 0:
		return 0
	case s.Has('-'):
		sign = -1
	case !s.Has('+'):
		s.Bad = true
	}

	v := s.Digits(2, 2) * 3600
	if s.Has(':') || len(s.Text) > 0 {
		v += s.Digits(2, 2) * 60
	}
	if s.Has(':') {
		v += s.Digits(2, 2)
	}

	return sign * v
}
