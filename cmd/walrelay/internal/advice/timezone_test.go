package advice

import (
	"testing"
	"time"
)

func TestWritersOffset(t *testing.T) {
	const hour = time.Hour
	tokyo := time.FixedZone("", 9*3600)
	berlin, err := time.LoadLocation("Europe/Berlin")
	if err != nil {
		t.Fatal(err)
	}

	november := time.Date(2026, 11, 1, 0, 0, 0, 0, time.UTC)
	for name, c := range map[string]struct {
		times rowTimes
		zone  *time.Location
		want  string
	}{
		"empty":               {rowTimes{}, time.UTC, ""},
		"idle":                {rowTimes{afterNow: new(-5 * hour)}, time.UTC, ""},
		"clock skew":          {rowTimes{afterNow: new(3 * time.Minute), afterMark: new(3 * time.Minute)}, time.UTC, ""},
		"backlog":             {rowTimes{afterNow: new(-3 * hour), afterMark: new(-130 * time.Minute)}, time.UTC, ""},
		"backlog of 2:15":     {rowTimes{afterNow: new(-3 * hour), afterMark: new(-135 * time.Minute)}, time.UTC, ""},
		"rows of the summer":  {rowTimes{now: november, afterNow: new(hour), afterMark: new(2 * hour)}, berlin, ""},
		"east, unmarked":      {rowTimes{afterNow: new(9*hour - 40*time.Minute)}, time.UTC, "Etc/GMT-9"},
		"east, idle":          {rowTimes{afterNow: new(-20 * hour), afterMark: new(9*hour - time.Second)}, time.UTC, "Etc/GMT-9"},
		"half an hour":        {rowTimes{afterNow: new(330*time.Minute - time.Second)}, time.UTC, "UTC-05:30"},
		"west":                {rowTimes{afterNow: new(-5 * hour), afterMark: new(-5*hour - time.Second)}, time.UTC, "Etc/GMT+5"},
		"fixed":               {rowTimes{afterNow: new(9 * hour), afterMark: new(9 * hour)}, tokyo, ""},
		"marks in local time": {rowTimes{afterNow: new(9 * hour), afterMark: new(-time.Second), markLacksZone: true}, tokyo, ""},
		"UTC in another zone": {rowTimes{afterNow: new(-time.Second), afterMark: new(-time.Second)}, tokyo, "UTC"},
	} {
		got := ""
		if offset, evidence := writersOffset(c.times, c.zone); evidence != "" {
			got, _ = zoneOf(offset)
		}
		if got != c.want {
			t.Errorf("%s: got %q, want %q", name, got, c.want)
		}
	}
}
