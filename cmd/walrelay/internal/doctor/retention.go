package doctor

import (
	"context"
	"fmt"
	"strings"

	"walrelay/postgres"
	"walrelay/relay/maintenance"
	"walrelay/relay/monitor"
)

// checkRetention checks the privileges and the column that OUTBOX_RETENTION requires.
func (d *database) checkRetention(ctx context.Context) {
	const check = "retention"
	if d.cfg.Relay.Retention == 0 {
		return
	}

	var deletes bool
	err := d.conn.QueryRow(ctx, "SELECT has_table_privilege($1::oid, 'DELETE')", d.server.TableOID).Scan(&deletes)
	if err == nil && deletes && d.server.HasPublishedAt && d.server.Kind == "p" {
		err = maintenance.CheckOwner(ctx, d.conn, d.outbox)
	}

	user := postgres.Ident(d.outbox.Database.User)
	switch {
	case postgres.IsPermissionDenied(err):
		_, fix := explain(err)
		d.warn(check, fmt.Sprintf("creating and dropping partitions of %s requires ownership, but role %q is not a member of the owning role",
			d.outbox.Table, d.outbox.Database.User), fix...)
	case err != nil:
		d.warn(check, err.Error())
	case !deletes:
		d.warn(check, fmt.Sprintf("role %q lacks the DELETE privilege on %s", d.outbox.Database.User, d.outbox.Table),
			sql("GRANT DELETE ON %s TO %s", d.outbox.Table.SQL(), user))
	case !d.server.HasPublishedAt:
		d.warn(check, fmt.Sprintf("table %s has no publication time column %q, so retention deletes nothing", d.outbox.Table, d.outbox.Columns.PublishedAt),
			set("OUTBOX_COLUMN_PUBLISHED_AT=…"))
	default:
		d.ok(check, "the role can delete rows older than %v", d.cfg.Relay.Retention)
	}
}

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
