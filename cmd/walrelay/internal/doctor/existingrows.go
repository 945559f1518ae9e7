package doctor

import (
	"context"
	"strings"

	"walrelay/checkpoint"
	"walrelay/postgres/state"
	"walrelay/relay"
	"walrelay/relay/admission"
)

// checkExistingRows checks whether the rows already in the table would prevent the first start.
func (d *database) checkExistingRows(ctx context.Context) {
	const check = "rows"
	if len(d.shards) > 0 && state.HadRelay(ctx, d.conn, &d.outbox, d.server) { // only the shards store a phase
		return
	}

	settings, err := relay.Admin(d.cfg.RelayOptions()).Acceptance("")
	if err != nil { // another check reports the settings
		return
	}

	start := admission.Options{Outbox: &d.outbox, Existing: d.cfg.Relay.ExistingRows, Partitioner: settings.Partitioner}
	firstStart, err := start.CheckFirstStart(ctx, d.conn, d.server)
	if !firstStart && d.creatable(ctx, state.For(&d.outbox).SQLName()) {
		firstStart = true
		err = start.CheckExisting(ctx, d.conn, d.server)
	}

	switch {
	case !firstStart: // checkSupportTables reports an error
	case err != nil:
		text, fix := explain(err)
		if len(fix) > 0 {
			if other, found := strings.CutPrefix(fix[0].Text, "set RELAY_EXISTING_ROWS=publish to publish them, "); found {
				fix = append([]Step{set("RELAY_EXISTING_ROWS=publish"), do("%s", other)}, fix[1:]...)
			}
		}
		d.fail(check, text, fix...)
	case start.Existing == relay.AutoRows && d.outbox.AfterPublish != checkpoint.Keep:
		d.ok(check, "existing pending rows do not prevent the first start")
	}
}
