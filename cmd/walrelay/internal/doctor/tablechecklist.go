package doctor

import (
	"context"
	"fmt"

	"walrelay/checkpoint"
	"walrelay/cmd/walrelay/internal/advice"
	"walrelay/postgres/state"
)

// tableChecklist reports what the relay cannot do yet, because of the table or the way it is used.
func (d *database) tableChecklist(ctx context.Context, deleter advice.Deleter) {
	if d.outbox.MessagePrefix != "" { // messages require keep, and are never polled
		return
	}

	if d.outbox.AfterPublish == checkpoint.Keep {
		when := ""
		if !state.For(&d.outbox).HadLeader(ctx, d.conn, d.server) {
			when = "once a relay streams with the present settings, "
		}
		d.todo("keep", "with RELAY_AFTER_PUBLISH=keep there is no automatic recovery from a lost slot, no disk guard, no retention and no replay",
			do("%srun walrelay migrate mark as the table's owner, and roll out the settings that it prints", when))
	}

	if deleter == advice.Application {
		d.todo("deleted rows", "most rows are deleted without being marked as published: if that precedes publishing, a lost slot loses their events",
			do("stop deleting rows in the application, and let the relay delete them with OUTBOX_RETENTION"))
	}

	// WAL mode depends on this order too: it reads the table at the first start and after losing its slot.
	order, err := advice.Order(ctx, d.conn, &d.outbox, d.server)
	if err != nil {
		d.warn("order", err.Error())
	}
	if order != nil {
		d.todo("row order", order.Warning, do("%s", order.Then))
	}
}

// publicationChecklist reports a publication with other tables.
func (d *database) publicationChecklist(ctx context.Context) {
	scope, err := d.slots.ReadScope(ctx, d.conn, d.server.TableOID)
	if err != nil {
		d.warn("publication", err.Error())
	}
	if !scope.OtherTables || !d.status.Member {
		return
	}

	d.todo("publication", fmt.Sprintf("%q includes other tables: PostgreSQL sends their changes to the relay too, and events wait meanwhile",
		d.cfg.Replication.Publication), do("%s", scope.NarrowAdvice()), sql("%s", d.slots.NarrowSQL(scope, d.status.RowFilter)))
}
