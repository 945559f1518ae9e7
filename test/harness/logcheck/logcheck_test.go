package logcheck

import (
	"fmt"
	"log/slog"
	"strings"
	"testing"

	"github.com/jackc/pgerrcode"
	"github.com/jackc/pgx/v5/pgconn"
)

// recorder collects the failures of a check.
type recorder struct {
	testing.TB
	failures string
}

func (r *recorder) Errorf(format string, args ...any) { r.failures += fmt.Sprintf(format, args...) }

// inBothFormats returns a record as a text log and as a JSON log.
func inBothFormats(message string, args ...any) []string {
	var text, json strings.Builder
	slog.New(slog.NewTextHandler(&text, nil)).Warn(message, args...)
	slog.New(slog.NewJSONHandler(&json, nil)).Warn(message, args...)
	return []string{text.String(), json.String()}
}

func TestNoSQLErrors(t *testing.T) {
	reported := func(t *testing.T, args ...any) (formats int) {
		for _, log := range inBothFormats("session ended", args...) {
			r := &recorder{TB: t}
			NoSQLErrors(r, log)
			if r.failures != "" {
				formats++
			}
		}
		return formats
	}

	AllowSQLError(t, pgerrcode.ProtocolViolation)
	t.Run("declared", func(t *testing.T) {
		AllowSQLError(t, pgerrcode.SyntaxError)
		if n := reported(t, "error", &pgconn.PgError{Code: pgerrcode.SyntaxError}); n != 0 {
			t.Errorf("a declared error is reported in %d formats", n)
		}
	})

	t.Run("undeclared", func(t *testing.T) {
		for code, want := range map[string]int{"42P05": 2, "26000": 2, "42601": 2, pgerrcode.AdminShutdown: 0, pgerrcode.ProtocolViolation: 0} {
			if got := reported(t, "error", &pgconn.PgError{Code: code}); got != want {
				t.Errorf("the error %s is reported in %d formats, want %d", code, got, want)
			}
			if got := reported(t, "reason", "postgres_"+code); got != want {
				t.Errorf("the reason %s is reported in %d formats, want %d", code, got, want)
			}
		}
	})
}

func TestAbsent(t *testing.T) {
	for _, c := range []struct{ logged, message, failure string }{
		{"slot created", "slot advanced", ""},
		{"slot advanced", "slot advanced", "1 lines of the log have"},
		{`run "walrelay inspect"`, `run "walrelay inspect"`, "1 lines of the log have"},
		{"slot advanced", `msg="slot advanced"`, "the product has no message"},
		{"slot created", "only this test has these words", "the product has no message"},
	} {
		for _, log := range append(inBothFormats(c.logged), inBothFormats("stopped", "error", c.logged)...) {
			r := &recorder{TB: t}
			Absent(r, log, c.message)
			if !strings.HasPrefix(r.failures, c.failure) || (c.failure == "" && r.failures != "") {
				t.Errorf("%q in %s: got %q, want %q", c.message, log, r.failures, c.failure)
			}
		}
	}
}
