package relay

import (
	"context"

	"github.com/jackc/pgx/v5"

	"walrelay/internal/base/logonce"
	"walrelay/internal/store/state"
	"walrelay/internal/store/table"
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

// serviceCheck is a standby's comparison of its service name with the leader's. Only checkFitness uses it.
type serviceCheck struct {
	other       string // the leader's name at the last comparison, if it differed
	unconfirmed bool   // the comparison before it had another result
}

// observe records the result of a comparison, and reports whether it confirms a difference. One result does not
// suffice, because a new leader stores its name only after it has taken the lock.
func (c *serviceCheck) observe(other string) (confirmed bool) {
	c.unconfirmed = other != "" && other != c.other
	c.other = other
	return other != "" && !c.unconfirmed
}

// compareService warns if the leader publishes to the topics of another service. That does not make the
// standby unfit, because a rolling update may be renaming the service.
func (s *sources) compareService(ctx context.Context, conn *pgx.Conn, info table.Info, last state.Settings) {
	if !s.view().Standby {
		return
	}

	stored := state.For(&s.outbox)
	other, err := stored.OtherService(ctx, conn, info, last.Naming)
	if err != nil {
		s.log.Debug("cannot compare the service name with the leader's", "error", err)
		return
	}

	if s.service.observe(other) {
		warning, remedy := stored.AdviseOtherService(other)
		logonce.Warn(s.log, "ROUTER_SERVICE="+other, warning, "remedy", remedy)
	}
}
