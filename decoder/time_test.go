package decoder

import (
	"testing"
	"time"

	"walrelay/outbox"
)

func TestParseTimestamp(t *testing.T) {
	utc := func(year int, month time.Month, day, hour, minute, second, micro int) time.Time {
		return time.Date(year, month, day, hour, minute, second, micro*1000, time.UTC)
	}

	for _, test := range []struct {
		text string
		want time.Time
	}{
		{"2026-11-30 10:00:00+00", utc(2026, 11, 30, 10, 0, 0, 0)},
		{"2026-11-30 10:00:00.5+00", utc(2026, 11, 30, 10, 0, 0, 500000)},
		{"2026-11-30 10:00:00.000001+00", utc(2026, 11, 30, 10, 0, 0, 1)},
		{"2026-11-30 10:00:00.123456-08", utc(2026, 11, 30, 18, 0, 0, 123456)},
		{"2026-11-30 00:00:00+05:45", utc(2026, 11, 29, 18, 15, 0, 0)},
		{"1850-01-01 00:00:00+00:19:32", utc(1849, 12, 31, 23, 40, 28, 0)},
		{"0044-03-15 12:00:00+00 BC", utc(-43, 3, 15, 12, 0, 0, 0)},
		{"0001-12-31 23:59:59+00 BC", utc(0, 12, 31, 23, 59, 59, 0)},
		{"0001-02-29 00:00:00+00 BC", utc(0, 2, 29, 0, 0, 0, 0)}, // 1 BC was a leap year
		{"294276-12-31 23:59:59.999999+00", utc(294276, 12, 31, 23, 59, 59, 999999)},
		{"2024-02-29 23:59:59+00", utc(2024, 2, 29, 23, 59, 59, 0)},
		{"infinity", time.Time{}},
		{"-infinity", time.Time{}},
	} {
		got, err := parseTimestamp([]byte(test.text), nil)
		if err != nil || !got.Equal(test.want) || got.Location() != time.UTC {
			t.Errorf("%s: %s, %v, want %s", test.text, got, err, test.want)
		}
	}

	if got, err := parseTimestamp([]byte("2026-11-30 10:00:00.25"), time.UTC); err != nil || !got.Equal(utc(2026, 11, 30, 10, 0, 0, 250000)) {
		t.Errorf("timestamp: %s, %v", got, err)
	}

	for _, text := range []string{"", " ", "2026", "2026-11-30", "2026-11-30 10:00:00", "2026-11-30T10:00:00+00", "2026-11-30 10:00:00.+00",
		"2026-11-30 10:00:00.1234567+00", "2026-02-30 10:00:00+00", "2026-13-01 10:00:00+00", "2026-00-01 10:00:00+00", "2026-01-00 10:00:00+00",
		"2026-11-30 24:00:00+00", "2026-11-30 10:60:00+00", "2026-11-30 10:00:60+00", "2026-11-30 10:00:00+0", "2026-11-30 10:00:00+00:",
		"2026-11-30 10:00:00+00 AD", "2026-11-30 10:00:00+00 BC ", "26-11-30 10:00:00+00", "Mon Nov 30 10:00:00 2026 UTC", "infinit", "+infinity",
		"2026-11-30 10:00:00+0530"} {
		if got, err := parseTimestamp([]byte(text), nil); err == nil {
			t.Errorf("%q reads as %s", text, got)
		}
	}

	if got, err := parseTimestamp([]byte("2026-11-30 10:00:00+00"), time.UTC); err == nil {
		t.Errorf("a timestamp with an offset reads as %s", got)
	}
}

func TestHasZeroPublishedAt(t *testing.T) {
	for _, c := range []struct {
		value field
		want  bool
	}{
		{null(), false},
		{text("0001-01-01 00:00:00+00"), true},
		{text("0001-12-31 19:03:58-04:56:02 BC"), true},
		{text("-infinity"), true},
		{text("infinity"), false},
		{text("1970-01-01 00:00:00+00"), false}, // a discarded row
	} {
		d := New(outbox.Table{Schema: "public", Name: "outbox"}, defaultColumns(), 0)
		row := nativeText()
		row[len(row)-1] = c.value
		for _, message := range [][]byte{encodeRelation(1, "public", "outbox", nativeColumns()), encodeInsert(1, row)} {
			if _, err := d.Decode(message); err != nil {
				t.Fatal(err)
			}
		}

		if got := d.HasZeroPublishedAt(); got != c.want {
			t.Errorf("%q: %v", c.value.data, got)
		}
	}
}
