package doctor

import (
	"context"
	"errors"
	"time"

	"github.com/jackc/pgerrcode"

	"walrelay/internal/conn/postgres"
	"walrelay/internal/store/leader"
	"walrelay/internal/store/shard"
	"walrelay/internal/store/state"
	"walrelay/relay"
)

// PausedCheck names the warning of a relay that would start, but publish nothing.
const PausedCheck = "paused"

// checkLastSettings fails if the relay would refuse to succeed the last leader.
func (d *database) checkLastSettings(ctx context.Context) {
	if !d.acceptsChange(state.For(&d.outbox).CheckOwnMarks(ctx, d.conn, d.server)) {
		return
	}

	_, leavesKeep, err := state.For(&d.outbox).CheckSettings(ctx, d.conn, d.server, d.cfg.Relay.Mode != relay.Polling)
	if sqlState(err) == pgerrcode.ReadOnlySQLTransaction { // reading the state of a renamed table writes, which only doctor's session cannot
		err = nil
	}
	if d.acceptsChange(err) && leavesKeep {
		d.ok("changed settings", "the last relay ran with RELAY_AFTER_PUBLISH=keep; a leader with mark completes that change by itself")
	}
}

// checkService warns if a running leader of any shard has other settings. checkCluster adds the Kafka cluster.
func (d *database) checkService(ctx context.Context) {
	holders, err := leader.ReadHolders(ctx, d.conn, d.server.TableOID)
	if err != nil {
		return
	}

	var leaders []state.Settings
	t := state.For(&d.outbox)
	for _, id := range shard.All(d.cfg.Relay.Shards) {
		last, err := t.Shard(id).ReadSettings(ctx, d.conn, d.server)
		if err == nil && holders.Shards[id] { // checkSupportTables reports an unusable walrelay_state
			leaders = append(leaders, last)
		}
	}

	report := func(check, cluster string, matters func(state.Differences) bool) {
		for _, last := range leaders {
			if differences := t.Compare(last, d.server, cluster); matters(differences) {
				warning, remedy := t.AdviseStandby(differences)
				d.warn(check, warning, do("%s", remedy))
				return
			}
		}
	}

	report("service", "", func(found state.Differences) bool { return len(found) > 0 })
	d.checkCluster = func(id string) {
		report("cluster", id, func(found state.Differences) bool { return found.Has(state.ClusterVariable) })
	}
}

// checkPause warns if the relay would wait for walrelay resume.
func (d *database) checkPause(ctx context.Context) {
	p, err := state.For(&d.outbox).ReadPause(ctx, d.conn)
	if err == nil && !p.Since.IsZero() { // checkSupportTables reports an unusable walrelay_state
		d.warn(PausedCheck, "publishing has been paused since "+p.Since.UTC().Format(time.RFC3339), shell("walrelay resume"))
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
