package doctor

import (
	"context"
	"strings"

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
