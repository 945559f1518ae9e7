package platforms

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

// expectFinding verifies the status of one of doctor's checks and a part of its text.
func expectFinding(t *testing.T, f *fixture.Fixture, check, status, text string) fixture.Finding {
	t.Helper()
	got := finding(t, f, check)
	if got.Status != status || !strings.Contains(got.Text, text) {
		t.Errorf("doctor reports %+v, want %s with %q", got, status, text)
	}
	return got
}

// expectOutput runs a command and expects the text in its output, however that is wrapped.
func expectOutput(t *testing.T, f *fixture.Fixture, command, text string) {
	t.Helper()
	b := fixture.Command(t, f.Environ(), strings.Fields(command)...)
	b.Code(t)
	if !strings.Contains(strings.Join(strings.Fields(b.Log()), " "), text) {
		t.Errorf("walrelay %s does not print %q:\n%s", command, text, b.Log())
	}
}
