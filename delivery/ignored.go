package delivery

import (
	"walrelay/internal/logonce"
	"walrelay/postgres/table"
)

// CountIgnored counts new rows that were not pending, and warns of the first. Any goroutine may call it.
func (s *Shared) CountIgnored(rows int, model *table.Model) {
	s.Metrics.Ignored.Add(float64(rows))
	if s.Anomalies.warnedIgnored.Swap(true) {
		return
	}

	name := s.Outbox.Table.String()
	logonce.Warn(s.Log, "ignored rows of "+name, "new rows are ignored, because they are not pending",
		"table", name, "pending_if", model.PendingSQL(""), "remedy", table.IgnoredRemedy)
}
