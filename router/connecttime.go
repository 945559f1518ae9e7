package router

import (
	"strconv"
	"time"

	"walrelay/internal/textscan"
)

const day = 24 * time.Hour

func (v value) timeMode() string {
	if v.modes == nil {
		return ""
	}
	return v.modes.time
}

// timeEncoding returns the schema of a date, time or timestamp, and the unit that it counts. The
// unit is 0 for ISO 8601 text.
func (v value) timeEncoding(kind byte) (schema string, unit time.Duration) {
	const (
		small    = `"type":"int32","optional":true,"name":"`
		large    = `"type":"int64","optional":true,"name":"`
		text     = `"type":"string","optional":true,"name":"`
		debezium = "io.debezium.time."
		connect  = "org.apache.kafka.connect.data."
		end      = `","version":1`
	)

	date := small + debezium + "Date" + end
	var clock, timestamp string
	switch mode := v.timeMode(); {
	case mode == "isostring":
		date = text + debezium + "IsoDate" + end
		clock = text + debezium + "IsoTime" + end
		timestamp = text + debezium + "IsoTimestamp" + end
	case mode == "connect":
		date = small + connect + "Date" + end
		clock = small + connect + "Time" + end
		timestamp = large + connect + "Timestamp" + end
		unit = time.Millisecond
	case mode == "nanoseconds":
		clock = large + debezium + "NanoTime" + end
		timestamp = large + debezium + "NanoTimestamp" + end
		unit = time.Nanosecond
	case mode == "microseconds", v.column.fractionDigits() > 3, mode == "adaptive_time_microseconds" && kind == kindTime:
		clock = large + debezium + "MicroTime" + end
		timestamp = large + debezium + "MicroTimestamp" + end
		unit = time.Microsecond
	default:
		clock = small + debezium + "Time" + end
		timestamp = large + debezium + "Timestamp" + end
		unit = time.Millisecond
	}

	switch {
	case kind == kindTime:
		return clock, unit
	case kind == kindTimestamp:
		return timestamp, unit
	case unit == 0:
		return date, 0
	}

	return date, day
}

// instant parses a date, a timestamp, or a time, which it places on 1970-01-01.
func (v value) instant(kind byte) (time.Time, bool) {
	if kind != kindTime {
		return parseTime(v.text)
	}

	s := textscan.Time{Text: v.text}
	seconds := s.Digits(2, 2)*3600 + s.After(':', 2)*60 + s.After(':', 2)
	at := time.Unix(int64(seconds), int64(s.Fraction(9))).UTC()
	return at, !s.Bad
}

// appendTime encodes a date, time or timestamp for jsonConverter or a text converter. A value that
// Connect cannot represent, such as infinity, keeps its PostgreSQL text.
func (v value) appendTime(dst []byte, kind byte, c converter) []byte {
	at, ok := v.instant(kind)
	_, unit := v.timeEncoding(kind)
	switch {
	case c == jsonConverter && (!ok || unit == 0):
		return append(v.appendTime(append(dst, '"'), kind, stringConverter), '"')
	case !ok:
		return append(dst, v.text...)
	case c != jsonConverter && v.timeMode() == "connect":
		return at.AppendFormat(dst, javaDateLayout(at, c))
	case unit == day:
		return strconv.AppendInt(dst, at.Truncate(day).Unix()/int64(day/time.Second), 10)
	case unit != 0:
		return strconv.AppendInt(dst, at.Unix()*int64(time.Second/unit)+int64(at.Nanosecond())/int64(unit), 10)
	case kind == kindDate:
		return at.AppendFormat(dst, "2006-01-02Z")
	case kind == kindTime:
		return at.AppendFormat(dst, "15:04:05.999999Z")
	}
	return at.AppendFormat(dst, time.RFC3339Nano)
}

// javaDateLayout returns the layout of a java.util.Date on a worker that runs in UTC.
// SimpleHeaderConverter chooses it by the value, not by the type.
func javaDateLayout(at time.Time, c converter) string {
	switch ms := at.UnixMilli(); {
	case c != headerConverter:
		return "Mon Jan 02 15:04:05 MST 2006"
	case ms < day.Milliseconds():
		return "15:04:05.000Z"
	case ms%day.Milliseconds() == 0:
		return time.DateOnly
	}
	return "2006-01-02T15:04:05.000Z"
}

// appendZoned appends a timestamptz in UTC with a fixed number of fractional digits.
func appendZoned(dst []byte, at time.Time, digits int) []byte {
	const layout = "2006-01-02T15:04:05.000000"
	end := len(layout) - 6 + digits
	if digits == 0 {
		end--
	}
	return append(at.UTC().AppendFormat(dst, layout[:end]), 'Z')
}
