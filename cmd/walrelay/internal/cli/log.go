package cli

import (
	"context"
	"io"
	"log/slog"
	"os"
	"os/signal"
	"strings"
	"sync"
	"syscall"
	"time"

	"github.com/spf13/cobra"

	"walrelay/config"
	"walrelay/postgres"
)

// Levels are the values of LOG_LEVEL, least verbose first.
var Levels = []slog.Level{slog.LevelError, slog.LevelWarn, slog.LevelInfo, slog.LevelDebug}

// NewAdjustableLogger returns a logger and the variable that controls its level.
func NewAdjustableLogger(cfg config.Log, w io.Writer) (*slog.Logger, *slog.LevelVar) {
	level := new(slog.LevelVar)
	level.Set(cfg.Level)

	o := &slog.HandlerOptions{Level: level, ReplaceAttr: formatAttr}
	if cfg.Format == "json" {
		return slog.New(slog.NewJSONHandler(w, o)), level
	}
	return slog.New(slog.NewTextHandler(w, o)), level
}

// formatAttr makes JSON logs show "1.5s" instead of 1500000000, and removes the line breaks and quotes that a log would
// escape in SQL.
func formatAttr(_ []string, a slog.Attr) slog.Attr {
	switch value := a.Value.Any().(type) {
	case time.Duration:
		return slog.String(a.Key, value.String())
	case string:
		return slog.String(a.Key, postgres.LogSQL(value))
	case error:
		return slog.String(a.Key, postgres.LogSQL(value.Error()))
	}
	return a
}

// AdjustOnSignals raises verbosity on SIGUSR1 and lowers it on SIGUSR2 until stop is called.
func AdjustOnSignals(log *slog.Logger, level *slog.LevelVar) (stop func()) {
	signals := make(chan os.Signal, 8)
	signal.Notify(signals, syscall.SIGUSR1, syscall.SIGUSR2)

	var wg sync.WaitGroup
	wg.Go(func() {
		for sig := range signals {
			step := 1
			if sig == syscall.SIGUSR2 {
				step = -1
			}
			next := stepLevel(level.Level(), step)
			level.Set(next)
			// Log the confirmation at a level that is not filtered out.
			log.Log(context.Background(), max(next, slog.LevelInfo), "log level changed", "log_level", strings.ToLower(next.String()))
		}
	})

	return func() {
		signal.Stop(signals)
		close(signals)
		wg.Wait()
	}
}

// stepLevel moves step positions through Levels, stopping at either end.
func stepLevel(level slog.Level, step int) slog.Level {
	at := 0
	for i, l := range Levels {
		if level <= l {
			at = i
		}
	}
	return Levels[min(max(at+step, 0), len(Levels)-1)]
}

// errorOutput returns the writer for a command's final error. For "run" with LOG_FORMAT=json, the
// error is written as JSON like the rest of the log.
func errorOutput(cmd *cobra.Command, environ []string, stderr io.Writer) io.Writer {
	if cmd == nil || cmd.Name() != "run" {
		return stderr
	}

	if cfg, _, _ := config.Load(environ); cfg.Log.Format != "json" { // the caller reports errors
		return stderr
	}

	return logWriter{NewLogger(config.Log{Format: "json"}, stderr)}
}

// logWriter logs each line written to it as an error. SQL stays in the entry that introduces it.
type logWriter struct{ log *slog.Logger }

func (l logWriter) Write(text []byte) (int, error) {
	var entries []string
	afterSQL := false
	for line := range strings.Lines(string(text)) {
		isSQL := postgres.IsShownSQL(line)
		if isSQL {
			line = postgres.LogSQL("\n" + line)
		}
		if len(entries) > 0 && (isSQL || afterSQL && !strings.HasPrefix(line, " ")) { // an indented line is the next problem of a list
			entries[len(entries)-1] += " " + strings.TrimSpace(line)
		} else {
			entries = append(entries, strings.TrimSpace(line))
		}
		afterSQL = isSQL
	}

	for _, entry := range entries {
		l.log.Error(entry)
	}

	return len(text), nil
}

// NewLogger returns a logger with a fixed level.
func NewLogger(cfg config.Log, w io.Writer) *slog.Logger {
	log, _ := NewAdjustableLogger(cfg, w)
	return log
}
