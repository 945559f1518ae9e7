package doctor

import (
	"context"
	"errors"
	"time"

	"github.com/jackc/pgerrcode"

	"walrelay/postgres"
	"walrelay/postgres/leader"
	"walrelay/postgres/shard"
	"walrelay/postgres/state"
	"walrelay/relay"
)

// pausedCheck names the warning of a relay that would start, but publish nothing.
const pausedCheck = "paused"

// checkLastSettings fails if the relay would refuse to succeed the last leader.
func (d *database) checkLastSettings(ctx context.Context) {
	if !d.acceptsChange(state.For(&d.outbox).CheckOwnMarks(ctx, d.conn, d.server)) {
		return
	}

	outbox := d.outbox
	outbox.SkippedCheck = func(warning, remedy string) { d.warn("changed settings", warning, do("%s", remedy)) }
	_, leavesKeep, err := state.For(&outbox).CheckSettings(ctx, d.conn, d.server, d.cfg.Relay.Mode != relay.Polling)
	if sqlState(err) == pgerrcode.ReadOnlySQLTransaction { // reading the state of a renamed table writes, which only doctor's session cannot
		err = nil
	}
	if d.acceptsChange(err) && leavesKeep {
		d.ok("changed settings", "the last relay ran with RELAY_AFTER_PUBLISH=keep; a leader with mark completes that change by itself")
	}
}

// checkService warns if a running leader of any shard has other settings. It leaves the Kafka cluster to checkCluster.
func (d *database) checkService(ctx context.Context) {
	t := state.For(&d.outbox)
	all, _ := t.ReadAllSettings(ctx, d.conn, d.server) // checkSupportTables reports an unusable walrelay_state
	shards := shard.All(len(all))
	holders, err := leader.ReadHolders(ctx, d.conn, d.server.TableOID)

	compare := func(check, cluster string, matters func(state.Differences) bool) {
		for i, last := range all {
			mayBeRunning := err != nil || holders.Shards[shards[i]]
			if differences := t.Compare(last, d.server, cluster); mayBeRunning && matters(differences) {
				warning, remedy := t.AdviseStandby(differences)
				d.warn(check, warning, do("%s", remedy))
				return
			}
		}
	}

	compare("service", "", func(found state.Differences) bool { return len(found) > 0 })
	d.checkCluster = func(id string) {
		compare("cluster", id, func(found state.Differences) bool { return found.Has(state.ClusterVariable) })
	}
}

// checkPause warns if the relay would wait for walrelay resume.
func (d *database) checkPause(ctx context.Context) {
	p, err := state.For(&d.outbox).ReadPause(ctx, d.conn)
	if err == nil && !p.Since.IsZero() { // checkSupportTables reports an unusable walrelay_state
		d.warn(pausedCheck, "publishing has been paused since "+p.Since.UTC().Format(time.RFC3339), shell("walrelay resume"))
	}
}

// checkStreamNames reports whether the relay would accept the names of its slot and publication. If not, the
// other checks would advise creating objects with those names.
func (d *database) checkStreamNames(ctx context.Context) bool {
	record, _, err := state.For(&d.outbox).ReadSlot(ctx, d.conn)
	if err != nil { // checkSupportTables reports an unusable walrelay_state
		return true
	}
	return d.acceptsChange(d.slots.CheckNames(ctx, d.conn, d.server, record))
}

// acceptsChange reports the result of a comparison with the stored settings, and returns false if it is a refusal.
func (d *database) acceptsChange(err error) bool {
	const check = "changed settings"
	fatal, refused := errors.AsType[*postgres.FatalError](err)
	if refused {
		d.fail(check, fatal.Reason, fixSteps(fatal.Remedy)...)
	} else if err != nil {
		d.warn(check, err.Error())
	}
	return !refused
}
