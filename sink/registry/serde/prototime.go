package serde

import (
	"regexp"
	"strconv"
	"strings"

	"google.golang.org/protobuf/encoding/protowire"
)

func protoTimestamp(s *state) error {
	t, err := s.readTime(instant)
	if err != nil {
		return err
	}

	if year := t.Year(); year < 1 || year > 9999 {
		return errTimeRange
	}

	s.out = appendVarintField(appendVarintField(s.out, 1, t.Unix()), 2, int64(t.Nanosecond()))
	return nil
}

// protoCivil encodes a google.type.Date or TimeOfDay from a date or time.
func protoCivil(kind timeKind) encodeFunc {
	return func(s *state) error {
		t, err := s.readTime(kind)
		if err != nil {
			return err
		}

		fields := [4]int{t.Year(), int(t.Month()), t.Day()}
		if kind == timeOfDay {
			fields = [4]int{t.Hour(), t.Minute(), t.Second(), t.Nanosecond()}
		}

		for i, value := range fields {
			s.out = appendVarintField(s.out, 1+protowire.Number(i), int64(value))
		}
		return nil
	}
}

// durationForms have the groups: overall sign, days, sign of the time, hours, minutes and seconds.
// Each number may have its own sign. Months and years are not accepted, because their length varies.
var durationForms = []*regexp.Regexp{
	// ISO 8601: PT1H30M, PT-0.5S, -P1DT2H.
	regexp.MustCompile(`^(-?)P(?:(-?\d{1,12})D)?()(?:T(?:(-?\d{1,12})H)?(?:(-?\d{1,12})M)?(?:(-?\d{1,12}(?:\.\d{1,9})?)S)?)?$`),
	// .NET's TimeSpan, and the others' form of less than a day: -1.02:03:04.5, 2:03:04.
	regexp.MustCompile(`^(-?)(?:(\d{1,12})\.)?()(\d{1,12}):([0-5]\d):([0-5]\d(?:\.\d{1,9})?)$`),
	// PostgreSQL's interval and Python's timedelta: 3 days, -1 days +02:03:04, -1 day, 23:59:59.
	regexp.MustCompile(`^()(-?\d{1,12}) days?(?:,? ([-+]?)(\d{1,12}):([0-5]\d):([0-5]\d(?:\.\d{1,9})?))?$`),
}

// protoDuration accepts durationForms, and leaves all other values to standard, the ProtoJSON form.
func protoDuration(standard encodeFunc) encodeFunc {
	const maxSeconds = 315_576_000_000 // 10,000 years, the limit of the type
	return func(s *state) error {
		start := s.in.At
		text, _ := s.readString()
		seconds, nanos, ok := parseDuration(view(text))
		if !ok {
			s.in.At = start
			return standard(s)
		}
		if seconds < -maxSeconds || seconds > maxSeconds {
			return expected("a duration of at most 10,000 years")
		}

		s.out = appendVarintField(appendVarintField(s.out, 1, seconds), 2, nanos)
		return nil
	}
}

// parseDuration returns seconds and nanoseconds that do not have opposite signs.
func parseDuration(text string) (seconds, nanos int64, ok bool) {
	if strings.HasSuffix(text, "P") || strings.HasSuffix(text, "T") { // ISO 8601 requires a component
		return 0, 0, false
	}

	var groups []string
	for i := 0; groups == nil && i < len(durationForms); i++ {
		groups = durationForms[i].FindStringSubmatch(text)
	}

	if groups == nil {
		return 0, 0, false
	}

	number := func(digits string) int64 {
		n, _ := strconv.ParseInt(digits, 10, 64) // zero for an absent group
		return n
	}

	sign := func(text string) int64 {
		if strings.HasPrefix(text, "-") {
			return -1
		}
		return 1
	}

	whole, fraction, _ := strings.Cut(groups[6], ".")
	seconds = number(groups[2])*86400 + sign(groups[3])*(number(groups[4])*3600+number(groups[5])*60+number(whole))
	nanos = sign(groups[3]) * sign(whole) * number((fraction + "000000000")[:9])
	switch {
	case seconds > 0 && nanos < 0:
		seconds--
		nanos += 1e9
	case seconds < 0 && nanos > 0:
		seconds++
		nanos -= 1e9
	}

	return sign(groups[1]) * seconds, sign(groups[1]) * nanos, true
}
