package doctor

import (
	"context"
	"strings"

	"walrelay/checkpoint"
	"walrelay/postgres/state"
	"walrelay/postgres/table"
	"walrelay/relay"
	"walrelay/relay/maintenance"
	"walrelay/relay/monitor"
)

// checkPartitions warns if the relay cannot create the daily partitions.
func (d *database) checkPartitions(ctx context.Context) {
	if d.cfg.Relay.Retention == 0 || d.server.Kind != "p" {
		return
	}

	if err := maintenance.CheckPartitions(ctx, d.conn, d.outbox); err != nil {
		text, fix := explain(err)
		d.warn("partitions", text, fix...)
	}
}

// checkRunningRetention repeats why a running relay's retention fails. The catalog does not show causes such as a timeout.
func (c *checker) checkRunningRetention(running Running, prefix string) {
	for _, todo := range running.ToDo {
		cause, found := strings.CutPrefix(todo.Text, monitor.RetentionFails)
		if !found {
			continue
		}

		fix := fixSteps(todo.Command)
		if strings.HasPrefix(todo.Command, "walrelay doctor") {
			fix = []Step{do("fix the cause of this error; the relay tries again every minute")}
		}
		c.warn("retention", prefix+"the relay's last retention round failed: "+cause, fix...)
	}
}

// checkUnsortedRows warns if publishing the rows that predate the order column would be slow.
func (d *database) checkUnsortedRows(ctx context.Context) {
	publishes := d.cfg.Relay.ExistingRows == relay.PublishRows && d.outbox.AfterPublish != checkpoint.Keep
	if !publishes || !d.server.Model.HasOrderColumn() || !d.outbox.HasUnsortedRows(ctx, d.conn, d.server) {
		return
	}

	_, leavesKeep, err := state.For(&d.outbox).CheckSettings(ctx, d.conn, d.server, d.cfg.Relay.Mode != relay.Polling)
	if err != nil || leavesKeep { // checkLastSettings reports the error, and a relay that leaves keep only marks the rows
		return
	}

	d.warn("rows", table.UnsortedRowsCost,
		do("stop the relay, and number the rows as the table's owner; that sorts them once, keeps their order, and blocks no insert"),
		sql("%s", d.outbox.NumberOldRowsSQL(d.server)), sql("VACUUM ANALYZE %s", d.outbox.Table.SQL()))
}
