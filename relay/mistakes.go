package relay

import (
	"walrelay/internal/logonce"
	"walrelay/postgres/table"
)

// warnOfUnknownColumns logs each setting that names a missing optional column.
func (s *sources) warnOfUnknownColumns(info table.Info) {
	if !s.outbox.Shard.First() { // a process has a relay for every shard, as a leader or a standby
		return
	}
	for _, c := range s.outbox.UnknownColumns(info) {
		logonce.Warn(s.log, c.Variable, c.Warning, "remedy", c.Remedy)
	}
}
