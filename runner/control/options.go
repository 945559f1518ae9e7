// Package control holds the options of package runner that only the walrelay command sets. Users may not rely on it.
package control

import (
	"log/slog"

	"walrelay/config"
	"walrelay/delivery"
	"walrelay/runner/supervisor"
)

// Options is the type of runner.Options.Internal.
type Options struct {
	Pipelines []config.Pipeline // the result of config.LoadAll
	Selection string            // the value of --pipeline; empty for all
	Single    bool              // run the first pipeline as one relay, whatever its settings

	Limiter  supervisor.MemoryLimiter // nil leaves Go's memory limit alone
	LogLevel *slog.LevelVar           // the level that the status reports; nil if signals cannot change it
	Trace    delivery.Trace           // only for the single relay of walrelay compare
}
