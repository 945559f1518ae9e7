package doctor

import (
	"context"

	"walrelay/postgres"
	"walrelay/postgres/state"
)

// checkSubscription warns if logical replication writes to the outbox. It reports whether the
// relay's state belongs to the publisher, so that checks of it would mislead.
func (d *database) checkSubscription(ctx context.Context) (mirrored bool) {
	const check = "subscriber"
	s, err := state.For(&d.outbox).ReadSubscription(ctx, d.conn)
	switch {
	case postgres.IsPermissionDenied(err): // the table check reports missing USAGE on the schema
	case err != nil:
		d.warn(check, err.Error())
	case s.Name != "":
		problem, remedy := s.Advice()
		d.warn(check, problem, fixSteps(remedy)...)
	}
	return s.Mirrored
}
