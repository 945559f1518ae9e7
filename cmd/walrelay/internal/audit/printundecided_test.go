package audit

import (
	"strings"
	"testing"

	"walrelay/postgres/state"
)

func TestParseUndecided(t *testing.T) {
	for values, want := range map[string]string{ // the actions for expired and unsent rows
		"":                            "/",
		"skip":                        "skip/skip",
		"skip publish":                "publish/publish",
		"expired=skip":                "skip/",
		"expired=skip publish":        "skip/publish",
		"skip unsent=publish":         "skip/publish",
		"expired=skip unsent=publish": "skip/publish",
		"expired":                     "error",
		"expired=":                    "error",
		"=skip":                       "error",
		"missing=skip":                "error",
	} {
		got := "error"
		if actions, err := ParseUndecided(strings.Fields(values)); err == nil {
			got = actions[Expired] + "/" + actions[Unsent]
		}
		if got != want {
			t.Errorf("%q: got %q, want %q", values, got, want)
		}
	}
}

func TestRecoveryWarnsOfWraparound(t *testing.T) {
	for rows, want := range map[int64]bool{0: false, 7: true} {
		var out strings.Builder
		PrintAbsent(&out, "table outbox", state.Gap{}, &Absent{MayPredateWraparound: rows}, nil)
		if strings.Contains(out.String(), "wrapped around") != want {
			t.Errorf("with %d such rows:\n%s", rows, &out)
		}
	}
}
