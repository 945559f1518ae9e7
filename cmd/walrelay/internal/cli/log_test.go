package cli

import (
	"errors"
	"fmt"
	"log/slog"
	"strings"
	"testing"
	"time"

	"walrelay/config"
	"walrelay/postgres"
)

func TestLoggedDurationsHaveUnits(t *testing.T) {
	for _, format := range []string{"json", "text"} {
		var out strings.Builder
		NewLogger(config.Log{Format: format}, &out).Info("again", "after", 1500*time.Millisecond)
		if !strings.Contains(out.String(), "1.5s") {
			t.Errorf("%s: %s", format, out.String())
		}
	}
}

// Both formats put a backslash before a double quote, which psql takes for the start of a command.
func TestLoggedSQLCanBePasted(t *testing.T) {
	remedy := "run" + postgres.ShowSQL(`GRANT UPDATE ("published_at") ON "public"."outbox" TO "relay"`) + "and restart"
	const want = "run GRANT UPDATE (published_at) ON public.outbox TO relay; and restart"
	for _, format := range []string{"json", "text"} {
		var out strings.Builder
		log := NewLogger(config.Log{Format: format}, &out)
		log.Warn(remedy, "remedy", remedy, "error", errors.New(remedy))
		fmt.Fprintln(logWriter{log}, remedy)
		if strings.Count(out.String(), want) != 4 {
			t.Errorf("want %q in the message, both attributes and the error at exit:\n%s", want, &out)
		}
	}
}

func TestStepLevel(t *testing.T) {
	for _, c := range []struct {
		from slog.Level
		step int
		want slog.Level
	}{{slog.LevelInfo, 1, slog.LevelDebug}, {slog.LevelDebug, 1, slog.LevelDebug}, {slog.LevelInfo, -1, slog.LevelWarn},
		{slog.LevelError, -1, slog.LevelError}, {slog.LevelError, 1, slog.LevelWarn}} {
		if got := stepLevel(c.from, c.step); got != c.want {
			t.Errorf("%v by %d: %v, want %v", c.from, c.step, got, c.want)
		}
	}
}
