package admission

import (
	"log/slog"

	"walrelay/internal/logonce"
	"walrelay/postgres/table"
)

// WarnOfUnknownColumns logs each setting that names a missing optional column.
func WarnOfUnknownColumns(o *table.Outbox, info table.Info, log *slog.Logger) {
	if !o.Shard.First() { // a process has a relay for every shard, as a leader or a standby
		return
	}
	for _, c := range o.UnknownColumns(info) {
		logonce.Warn(log, c.Variable, c.Warning, "remedy", c.Remedy)
	}
}
