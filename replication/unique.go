package replication

import (
	"context"
	"errors"
	"time"

	"walrelay/checkpoint"
	"walrelay/postgres"
	"walrelay/postgres/table"
)

const sharedIDLogInterval = time.Minute

// reportSharedIDs logs an error if settling these rows would also settle others with the same keys. The stream delivers those
// too, so it continues. Polling would take them for published if it took over before that.
func (st *settling) reportSharedIDs(ctx context.Context, rows []checkpoint.Pending) error {
	if st.info.HasUniqueKeys() || !st.source.settles() || time.Since(st.source.reportedSharedID) < sharedIDLogInterval {
		return nil
	}

	err := st.outbox.CheckRowsUnique(ctx, st.sql, st.info, rows)
	if shared, ok := errors.AsType[*table.SharedIDError](err); ok {
		st.source.reportedSharedID = time.Now()
		st.log.Error("several pending rows have the same row id: the stream publishes them all, but a lost slot or a change to polling could lose them",
			"reason", shared.Problem, "remedy", shared.Remedy)
		return nil
	}
	if postgres.IsRefused(st.sql, err) {
		return nil
	}

	return err
}
