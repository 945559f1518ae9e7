package doctor

import (
	"context"
	"fmt"

	"walrelay/checkpoint"
	"walrelay/postgres/catalog"
	"walrelay/postgres/state"
	"walrelay/relay"
)

// creatable reports whether one of the relay's own tables is missing and the role may create it.
func (d *database) creatable(ctx context.Context, table string) (authorized bool) {
	err := d.conn.QueryRow(ctx, "SELECT to_regclass($1) IS NULL AND has_schema_privilege($2::text, 'CREATE')", table, d.outbox.Table.Schema).Scan(&authorized)
	return err == nil && authorized
}

// damaged reports a failure, and returns true, if one of the relay's own tables lacks part of its shape.
func (d *database) damaged(ctx context.Context, check string, shape catalog.Shape) bool {
	damage, err := shape.Check(ctx, d.conn)
	switch {
	case err != nil:
		d.warn(check, err.Error())
	case damage.SQL != "":
		d.fail(check, fmt.Sprintf("table %s is damaged, probably because an ORM has rebuilt it: %s", shape.Table, damage), d.migrate(ctx)...)
	default:
		return false
	}
	return true
}

// withoutState reports what the relay would do with a missing or inaccessible walrelay_state.
func (d *database) withoutState(ctx context.Context, why string) {
	const check = "state"
	text, fix := d.explainUnusable(ctx, why)
	cfg := d.cfg.Relay
	if cfg.ExistingRows == relay.SkipRows && cfg.AfterPublish != checkpoint.Keep {
		fix = append([]Step{do(state.SkipAdvice)}, fix...)
	}

	switch {
	case cfg.ExistingRows == relay.SkipRows && cfg.Mode == relay.Polling:
		d.fail(check, text+": RELAY_EXISTING_ROWS=skip requires the state table", fix...)
	case cfg.ExistingRows != relay.SkipRows && d.creatable(ctx, state.For(&d.outbox).SQLName()):
		d.warn(check, text+": the relay will try to create it", fix...)
	case cfg.Delivery == relay.ExactlyOnce && cfg.Mode == relay.Polling:
		d.fail(check, text+": exactly-once polling requires the state table", fix...)
	case cfg.AfterPublish == checkpoint.Keep:
		d.warn(check, text+": the relay cannot store its progress or be paused", fix...)
	case cfg.Mode == relay.Auto:
		d.warn(check, text+": the relay cannot switch between streaming and polling, and the disk guard cannot drop the slot", fix...)
	default:
		d.warn(check, text+": the relay cannot switch between streaming and polling", fix...)
	}
}
