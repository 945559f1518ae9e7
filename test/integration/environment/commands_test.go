package environment

import (
	"slices"
	"strings"
	"testing"

	"walrelay/test/integration/fixture"
)

// succeeds runs a command with the fixture's settings and expects exit code 0.
func succeeds(t *testing.T, f *fixture.Fixture, command string) {
	t.Helper()
	b := fixture.Command(t, f.Environ(), strings.Fields(command)...)
	if code := b.Code(t); code != 0 {
		t.Errorf("walrelay %s exited with %d:\n%s", command, code, b.Log())
	}
}

// finding returns the first result of one of doctor's checks.
func finding(t *testing.T, f *fixture.Fixture, check string) fixture.Finding {
	t.Helper()
	all := f.Doctor(t)
	i := slices.IndexFunc(all, func(found fixture.Finding) bool { return found.Check == check })
	if i < 0 {
		t.Fatalf("doctor did not check %q: %+v", check, all)
	}
	return all[i]
}
