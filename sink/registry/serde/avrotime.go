package serde

import (
	"bytes"
	"encoding/binary"
	"slices"
	"time"
)

// avroTime is a logical type that counts units since the Unix epoch, or since midnight.
type avroTime struct {
	underlying string
	kind       timeKind
	unit       time.Duration
}

const day = 24 * time.Hour

var avroTimes = map[string]avroTime{
	"date":                   {"int", dateOnly, day},
	"time-millis":            {"int", timeOfDay, time.Millisecond},
	"time-micros":            {"long", timeOfDay, time.Microsecond},
	"timestamp-millis":       {"long", instant, time.Millisecond},
	"timestamp-micros":       {"long", instant, time.Microsecond},
	"timestamp-nanos":        {"long", instant, time.Nanosecond},
	"local-timestamp-millis": {"long", localTime, time.Millisecond},
	"local-timestamp-micros": {"long", localTime, time.Microsecond},
	"local-timestamp-nanos":  {"long", localTime, time.Nanosecond},
}

const errMaybeSeconds = expected("a date or time string, or an integer in the type's unit: a number with a decimal point or an exponent may be seconds")

// encoder accepts a number of units, or a date or time, which it truncates to the unit.
func (a avroTime) encoder() encodeFunc {
	count := a.countEncoder()
	return func(s *state) error {
		start := s.in.At
		first := s.in.Next()
		if first != '"' && first != '[' && first != '{' {
			return count(s)
		}

		t, err := s.readTime(a.kind)
		if err != nil {
			if first == '"' && a.isQuotedCount(s.in.Text[start:s.in.At]) {
				s.in.At = start
				return count(s)
			}
			return err
		}

		var n int64
		switch a.unit {
		case day:
			n = t.Unix() / int64(day/time.Second)
		case time.Millisecond:
			n = t.UnixMilli()
		case time.Microsecond:
			n = t.UnixMicro()
		default:
			n = t.UnixNano()
			if !time.Unix(0, n).Equal(t) {
				return errTimeRange
			}
		}

		s.out = binary.AppendVarint(s.out, n)
		return nil
	}
}

// countEncoder accepts the underlying integer. Jackson, Python and PostgreSQL's extract(epoch) write
// seconds with decimals, so such a number is accepted only if it is too large to be seconds.
func (a avroTime) countEncoder() encodeFunc {
	const year10000 = 253402300800
	typ := int64Type
	maxSeconds := int64(year10000)
	switch a.kind {
	case dateOnly:
		typ = int32Type
	case timeOfDay:
		typ = &integerType{0, uint64(day/a.unit) - 1, timeMismatches[timeOfDay]}
		maxSeconds = int64(day / time.Second)
	}

	return func(s *state) error {
		start := s.in.At
		n, err := s.readInteger(typ)
		suspect := err != nil || n != 0 && -maxSeconds <= int64(n) && int64(n) <= maxSeconds
		if suspect && a.kind != dateOnly && slices.ContainsFunc(s.in.Text[start:s.in.At], isFloatMark) {
			return errMaybeSeconds
		}
		s.out = appendZigzag(s.out, n)
		return err
	}
}

func isFloatMark(c byte) bool { return c == '.' || c == 'e' || c == 'E' }

// Layouts of ISO 8601 without separators, which look like integers.
var (
	compactDates  = []string{"2006", "200601", "20060102", "20060102150405"}
	compactClocks = []string{"1504", "150405"}
)

// isQuotedCount reports whether a JSON string holds an integer that is not also a date or a time.
func (a avroTime) isQuotedCount(quoted []byte) bool {
	if len(quoted) < len(`"0"`) {
		return false
	}

	text := quoted[1 : len(quoted)-1]
	if len(bytes.TrimLeft(bytes.TrimPrefix(text, []byte("-")), "0123456789")) > 0 {
		return false
	}

	layouts := compactDates
	if a.kind == timeOfDay {
		layouts = compactClocks
	}

	return !slices.ContainsFunc(layouts, func(layout string) bool {
		if len(layout) != len(text) {
			return false
		}
		_, err := time.Parse(layout, view(text))
		return err == nil
	})
}
