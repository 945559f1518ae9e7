package cli

import (
	"strings"
	"testing"
	"time"
)

func TestTimeFlag(t *testing.T) {
	for text, want := range map[string]string{
		"2026-01-31":                    "2026-01-31T00:00:00Z",
		"2026-01-31T08:00:00Z":          "2026-01-31T08:00:00Z",
		"2026-01-31T8:00:00,5Z":         "2026-01-31T08:00:00.5Z",
		"2026-01-31T08:00:00.25+05:30":  "2026-01-31T02:30:00.25Z",
		"2026-01-31 08:00:00+00":        "2026-01-31T08:00:00Z",
		"2026-01-31T08:00:00+01":        "2026-01-31T07:00:00Z",
		"2026-01-31 08:00:00.123456-08": "2026-01-31T16:00:00.123456Z",
		"2026-01-31 08:00:00-03:30":     "2026-01-31T11:30:00Z",
		"2026-01-31 08:00:00.123 +0545": "2026-01-31T02:15:00.123Z",
		"2026-01-31 08:00:00.123 UTC":   "2026-01-31T08:00:00.123Z",
		"2026-01-31 08:00:00Z":          "2026-01-31T08:00:00Z",
		"2026-01-31 08:00 UTC":          "2026-01-31T08:00:00Z",
	} {
		var f TimeFlag
		err := f.Set(text)
		if got := f.UTC().Format(time.RFC3339Nano); err != nil || got != want {
			t.Errorf("%s: %s, error %v; want %s", text, got, err, want)
		}
	}
}

func TestTimeFlagRefusals(t *testing.T) {
	const noZone, other = "the time zone is missing", "or 2h for two hours ago"
	for text, want := range map[string]string{
		"2026-01-31 08:00:00":        noZone,
		"2026-01-31T08:00:00.123456": noZone,
		"2026-01-31 08:00":           noZone,
		"2026-01-31 08:00:00 CET":    other, // time.Parse would take an unknown abbreviation for UTC
		"2026-01-31 08:00:00 UTC+1":  other, // POSIX and ISO 8601 disagree about the sign
		"2026-02-30 08:00:00+00":     other,
		"08:00":                      other,
		"-2h":                        other,
		"":                           other,
	} {
		if err := new(TimeFlag).Set(text); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("%q: error %v, want %q", text, err, want)
		}
	}
}
