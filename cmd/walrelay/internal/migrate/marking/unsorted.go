package marking

import (
	"context"

	"walrelay/checkpoint"
	"walrelay/postgres/table"
)

// readUnsortedRows notes if publishing the existing rows would be slow. A relay that leaves keep only marks them.
func (s *survey) readUnsortedRows(ctx context.Context) error {
	if s.outbox.AfterPublish != checkpoint.Keep && s.outbox.HasUnsortedRows(ctx, s.conn, s.info) {
		s.note("With RELAY_EXISTING_ROWS=publish, %s. To avoid that, run %s with that setting before you start the relay, "+
			"and number the rows with the UPDATE that it prints.", table.UnsortedRowsCost, s.outbox.Command("doctor"))
	}
	return nil
}
