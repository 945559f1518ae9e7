package doctor

import (
	"context"
	"fmt"
	"strings"

	"github.com/jackc/pgerrcode"

	"walrelay/checkpoint"
	"walrelay/postgres"
	"walrelay/postgres/catalog"
	"walrelay/postgres/deadletter"
	"walrelay/postgres/state"
	"walrelay/relay"
)

// checkSupportTables checks the state table and the dead-letter table.
func (d *database) checkSupportTables(ctx context.Context) {
	if d.outbox.AfterPublish == checkpoint.Keep && !d.cfg.Relay.KeepDeadLetters {
		d.ignoresDeadLetters(ctx, "")
		return
	}

	_, why, err := state.PhaseOf(&d.outbox).ReadIfAvailable(ctx, d.conn, d.server)
	// ReadIfAvailable writes if the outbox was renamed. That fails in doctor's read-only session (25006), but
	// is no problem for the relay.
	if postgres.HasCode(err, pgerrcode.ReadOnlySQLTransaction) {
		why = ""
		err = nil
	}

	switch {
	case err != nil:
		d.fail("state", err.Error())
	case why != "":
		d.withoutState(ctx, why)
	case d.damaged(ctx, "state", state.For(&d.outbox).Shape()):
	default:
		d.ok("state", "walrelay_state is writable")
	}

	if d.cfg.Relay.OnPoison == relay.Halt {
		d.ignoresDeadLetters(ctx, "")
		return
	}

	schema, why, err := deadletter.For(&d.outbox).ReadSchema(ctx, d.conn, d.server)
	switch {
	case err != nil:
		d.fail("dead letters", err.Error())
	case why != "" && d.ignoresDeadLetters(ctx, why):
	case d.server.DeadLetterNameTaken:
		text, fix := explain(d.outbox.NameTakenError())
		d.warn("dead letters", text+": the relay would halt at a row that cannot be published", fix...)
	case why != "" && d.creatable(ctx, d.outbox.Table.DeadLetters().SQL()):
		text, fix := d.explainUnusable(ctx, why)
		d.warn("dead letters", text+": the relay will try to create it", fix...)
	case why != "":
		text, fix := d.explainUnusable(ctx, why)
		d.warn("dead letters", text+": the relay would halt at a row that cannot be published", fix...)
	case d.damaged(ctx, "dead letters", deadletter.For(&d.outbox).Shape()):
	case d.cannotFindDeadLetters(ctx, &schema):
	default:
		d.checkWaitingDeadLetters(ctx)
	}
}

// ignoresDeadLetters checks a relay that runs without the dead-letter table, and reports whether dead
// letters that wait there would keep it from starting.
func (d *database) ignoresDeadLetters(ctx context.Context, why string) bool {
	warning, err := deadletter.For(&d.outbox).CheckUnused(ctx, d.conn, why)
	if err != nil {
		d.failWith("dead letters", err)
	} else if warning != "" {
		d.warn("dead letters", warning, sql("GRANT SELECT ON %s TO %s", d.outbox.Table.DeadLetters().SQL(), postgres.Ident(d.outbox.Database.User)))
	}
	return err != nil
}

// explainUnusable splits the reason that a support table is unusable into a description and a fix.
func (d *database) explainUnusable(ctx context.Context, why string) (text string, fix []Step) {
	text, advice, _ := strings.Cut(why, ": ")
	if fix := fixSteps(advice); len(fix) > 0 && fix[0].How == SQL {
		return text, fix
	}
	return text, d.migrate(ctx)
}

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

// checkWaitingDeadLetters reports on a usable dead-letter table.
func (d *database) checkWaitingDeadLetters(ctx context.Context) {
	const check = "dead letters"
	name := d.outbox.Table.DeadLetters()
	list := shell("walrelay dead-letter list")
	switch n, err := deadletter.For(&d.outbox).Count(ctx, d.conn); {
	case err != nil:
		d.warn(check, err.Error())
		return
	case n == 1:
		d.warn(check, fmt.Sprintf("1 event waits in %s", name), list)
	case n > 1:
		d.warn(check, fmt.Sprintf("%d events wait in %s", n, name), list)
		d.checkBlockedKeys(ctx, n)
	default:
		d.ok(check, "%s is writable", name)
	}

	d.checkDeadLetterIndexes(ctx)
}

// cannotFindDeadLetters checks the columns that identify dead letters, and reports whether they need a fix.
func (d *database) cannotFindDeadLetters(ctx context.Context, schema *deadletter.Schema) bool {
	const check = "dead letters"
	err := schema.CheckIdentity(ctx, d.conn)
	if err == nil {
		return false
	}

	text, fix := explain(err)
	if len(fix) == 0 { // the check itself has failed
		d.warn(check, text)
		return false
	}

	d.fail(check, text, fix...)
	return true
}

// checkBlockedKeys compares the keys of the waiting dead letters with their limit, which each shard has to itself.
func (d *database) checkBlockedKeys(ctx context.Context, waiting int) {
	const check = "blocked keys"
	limit := deadletter.KeyLimitFor(d.cfg.Relay.MemoryLimit)
	if d.cfg.Relay.PoisonScope != relay.KeyScope || !limit.Near(waiting) {
		return
	}

	keys, err := deadletter.For(&d.outbox).CountBlockedKeys(ctx, d.conn)
	if d.outbox.Shard.Whole() {
		keys /= max(1, d.cfg.Relay.Shards)
	}

	memory := deadletter.MemoryFor(keys)
	fix := []Step{set("RELAY_MEMORY_LIMIT=%v", memory), do("give the container %v; or retry or discard dead letters instead", 2*memory)}
	switch {
	case err != nil:
		d.warn(check, err.Error())
	case keys > int(limit):
		d.fail(check, limit.Warning(keys), fix...)
	case limit.Near(keys):
		d.warn(check, limit.Warning(keys), fix...)
	}
}

// checkDeadLetterEnums warns if the dead-letter table would block a migration of the service, even if the relay does not use it.
func (d *database) checkDeadLetterEnums(ctx context.Context) {
	if d.server.DeadLetterNameTaken {
		return
	}

	const check = "dead letters"
	name := d.outbox.Table.DeadLetters()
	switch statement, err := deadletter.EnumConversion(ctx, d.conn, name, d.outbox.Columns); {
	case err != nil:
		d.warn(check, err.Error())
	case statement != "":
		d.warn(check, fmt.Sprintf("%s %s; its owner can rewrite the table, which locks it meanwhile", name, deadletter.EnumProblem), sql("%s", statement))
	}
}

// checkDeadLetterIndexes warns if the indexes of migration 0007 are missing or invalid.
func (d *database) checkDeadLetterIndexes(ctx context.Context) {
	const check = "dead letters"
	name := d.outbox.Table.DeadLetters()
	missing, err := deadletter.For(&d.outbox).MissingIndexes(ctx, d.conn)
	if err != nil {
		d.warn(check, err.Error())
	}
	if len(missing) == 0 {
		return
	}

	large, err := deadletter.For(&d.outbox).NeedsConcurrentBuild(ctx, d.conn)
	text := fmt.Sprintf("an index of %s is missing or invalid, so many dead letters would delay all topics", name)
	if err != nil || !large {
		d.warn(check, text, d.migrate(ctx)...)
		return
	}

	var fix []Step
	for _, statement := range missing {
		fix = append(fix, sql("%s", statement))
	}
	d.warn(check, text, fix...)
}
