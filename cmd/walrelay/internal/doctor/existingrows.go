package doctor

import (
	"context"

	"walrelay/checkpoint"
	"walrelay/postgres/state"
	"walrelay/relay"
	"walrelay/relay/admission"
)

// checkExistingRows checks whether the rows already in the table would prevent the first start.
func (d *database) checkExistingRows(ctx context.Context) {
	const check = "rows"
	existing := d.cfg.Relay.ExistingRows
	firstStart, err := admission.Options{Outbox: &d.outbox, Existing: existing}.CheckFirstStart(ctx, d.conn, d.server)

	auto := existing == relay.AutoRows && d.outbox.AfterPublish != checkpoint.Keep
	if auto && d.creatable(ctx, state.For(&d.outbox).SQLName()) {
		firstStart = true
		err = admission.CheckExisting(ctx, d.conn, d.outbox, d.server)
	}

	switch {
	case !firstStart: // checkSupportTables reports an error
	case err != nil:
		d.failWith(check, err)
	case auto:
		d.ok(check, "existing pending rows do not prevent the first start")
	}
}
