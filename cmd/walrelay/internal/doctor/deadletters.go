package doctor

import (
	"context"
	"fmt"

	"walrelay/postgres/deadletter"
	"walrelay/relay"
)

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
