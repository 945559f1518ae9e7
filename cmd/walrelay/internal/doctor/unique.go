package doctor

import (
	"context"
	"errors"

	"walrelay/checkpoint"
	"walrelay/postgres/table"
)

// checkUniqueIDs warns if nothing makes the row ids unique, and fails if pending rows already share one.
func (d *database) checkUniqueIDs(ctx context.Context) {
	const check = "unique ids"
	if d.server.HasUniqueKeys() {
		return
	}

	if d.outbox.AfterPublish != checkpoint.Keep { // with keep, published rows look pending
		err := d.outbox.CheckSampleUnique(ctx, d.conn, d.server)
		if shared, ok := errors.AsType[*table.SharedIDError](err); ok {
			d.fail(check, shared.Problem, fixSteps(shared.Remedy)...)
			return
		}
		if err != nil {
			d.skip(check, err.Error())
		}
	}

	warning, statement := d.outbox.AdviseUniqueKeys(d.server)
	if warning == "" {
		return
	}

	fix := []Step{do("set OUTBOX_COLUMN_ID to a column that is unique")}
	if statement != "" {
		fix = []Step{do("set OUTBOX_COLUMN_ID to a column that is unique, or enforce that this one is:"), sql("%s", statement)}
	}
	d.warn(check, warning, fix...)
}
