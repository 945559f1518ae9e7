package harness

import (
	"fmt"
	"io"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"
)

// OptionalSuffix ends the entries of the NOT RUN list that are acceptable under EnvStrict.
const OptionalSuffix = " (optional)"

// Skip skips a test because a tool or server is missing, and adds it to the NOT RUN list that
// cmd/up prints. Under EnvStrict, which CI sets, any such entry fails the run.
func Skip(t testing.TB, what, why string) {
	t.Helper()
	Note(what, why)
	t.Skipf("NOT RUN: %s: %s", what, why)
}

// Optional adds an entry to the NOT RUN list that does not fail CI. It is reserved for language
// runtimes whose package registry CI cannot reach. It does not skip the test.
func Optional(what, why string) { Note(what, why+OptionalSuffix) }

// Note adds an entry to the NOT RUN list, as Skip does, but lets the test continue.
func Note(what, why string) {
	path := os.Getenv(EnvNotRun)
	if path == "" {
		return
	}

	// One write of one line: several test binaries append at the same time.
	f, err := os.OpenFile(path, os.O_CREATE|os.O_APPEND|os.O_WRONLY, 0o644)
	if err != nil {
		fmt.Fprintln(os.Stderr, "harness: note what could not run:", err)
		return
	}
	defer f.Close()

	line := strings.Join(strings.Fields(what+": "+why), " ")
	if _, err := fmt.Fprintln(f, line); err != nil {
		fmt.Fprintln(os.Stderr, "harness: note what could not run:", err)
	}
}

// KeepLog copies a log out of a server's temporary directory and returns the new path. On failure
// it returns the error text, since the result is only printed.
func KeepLog(log, name string) string {
	dir := os.Getenv(EnvLogs)
	if dir == "" {
		dir = filepath.Join(os.TempDir(), "walrelay-logs")
	}
	if err := os.MkdirAll(dir, 0o755); err != nil {
		return err.Error()
	}

	kept := filepath.Join(dir, fmt.Sprintf("%s-%s-%d.log", clean(name, "-"), time.Now().Format("150405.000"), os.Getpid()))
	from, err := os.Open(log)
	if err != nil {
		return err.Error()
	}
	defer from.Close()

	to, err := os.Create(kept)
	if err != nil {
		return err.Error()
	}
	defer to.Close()
	if _, err := io.Copy(to, from); err != nil {
		return err.Error()
	}
	return kept
}
