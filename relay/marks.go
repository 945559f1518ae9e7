package relay

import (
	"context"

	"github.com/jackc/pgx/v5"

	"walrelay/internal/store/table"
)

// checkOwnMarks refuses settings with which the relay would publish marked rows again. Once the relay has accepted its
// settings, an operator may reset the status of a row to do just that.
func (m *sources) checkOwnMarks(ctx context.Context, conn *pgx.Conn, v table.Info) error {
	if m.marksAccepted.Load() && m.outbox.MarksWithStatus(v) {
		return nil
	}
	err := m.outbox.CheckOwnMarks(ctx, conn, v)
	m.marksAccepted.Store(err == nil)
	return err
}
