package slot

import "testing"

func TestStandbyNames(t *testing.T) {
	for setting, want := range map[string]bool{
		"":                             false,
		"*":                            true,
		`"*"`:                          true,
		"standby1":                     false,
		"standby1, WalRelay":           true,
		"walrelay2":                    false,
		"FIRST 1 (a, *)":               true,
		"ANY 2 (a, b, c)":              false,
		"2 (a,\"walrelay\")":           true,
		`FIRST 1 ("say ""walrelay""")`: false,
		`"a(walrelay"`:                 false,
	} {
		if got := matchesStandby(setting, "walrelay"); got != want {
			t.Errorf("%s: %t", setting, got)
		}
	}
}
