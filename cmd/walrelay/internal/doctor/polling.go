package doctor

import (
	"context"
	"fmt"

	"walrelay/cmd/walrelay/internal/advice"
	"walrelay/internal/plain"
	"walrelay/polling"
	"walrelay/postgres/table"
	"walrelay/relay"
)

// checkPolling warns about weak row ids and other properties of the table that limit polling.
func (d *database) checkPolling(ctx context.Context) {
	if warning, fix := d.outbox.AdviseIdentity(d.server); warning != "" {
		d.warn("row ids", warning, fixSteps(fix)...)
	}

	deletes, err := advice.Deletes(ctx, d.conn, &d.outbox, d.server, d.cfg.Relay.Retention != 0)
	d.tableChecklist(ctx, deletes.By)

	switch {
	case deletes.By == advice.ApplicationOrRelay:
		d.skip("deletes", deletes.Text)
	case d.cfg.Relay.Mode == relay.WAL:
	case err != nil:
		d.warn("deletes", err.Error())
	case deletes.By == advice.Application:
		d.warn("deletes", deletes.Text)
	}

	if d.cfg.Relay.Mode == relay.Polling && d.cfg.Polling.Notify != polling.Off {
		d.checkNotifyTrigger(ctx)
	}
}

func (d *database) checkNotifyTrigger(ctx context.Context) {
	const check = "notify"
	channel := d.cfg.Polling.NotifyChannel
	if d.cfg.Polling.Notify == polling.On && channel == "" {
		if enabled, err := table.HasRelayTrigger(ctx, d.conn, d.server.TableOID); err != nil {
			d.warn(check, err.Error())
		} else if !enabled {
			d.fail(check, "POLLING_NOTIFY=on, but the table has no enabled walrelay_notify trigger", shell("walrelay migrate up --notify"))
		}
	}

	trigger, err := advice.FindNotifyTrigger(ctx, d.conn, d.server.TableOID)
	switch {
	case err != nil:
		d.warn(check, err.Error())
	case trigger == nil:
	case trigger.Channel == "" && channel == "":
		d.warn(check, fmt.Sprintf("trigger %q sends NOTIFY, but the relay does not listen for it", trigger.Name), do("set POLLING_NOTIFY_CHANNEL to its channel"))
	case trigger.Channel == "":
		d.skip(check, fmt.Sprintf("trigger %q computes its channel, so POLLING_NOTIFY_CHANNEL cannot be verified", trigger.Name))
	case trigger.Channel != channel:
		d.warn(check, fmt.Sprintf("trigger %q notifies channel %q, but the relay does not listen on it", trigger.Name, trigger.Channel),
			set("POLLING_NOTIFY_CHANNEL=%s", plain.Quote(trigger.Channel)))
	default:
		d.ok(check, "trigger %q wakes the relay on channel %q", trigger.Name, channel)
	}
}
