package doctor

import (
	"context"
	"fmt"
	"slices"
	"time"

	"github.com/jackc/pgerrcode"

	"walrelay/postgres"
	"walrelay/postgres/leader"
	"walrelay/postgres/shard"
	"walrelay/postgres/state"
	"walrelay/relay"
	"walrelay/relay/admission"
)

// pausedCheck names the warning of a relay that would start, but publish nothing.
const pausedCheck = "paused"

const changesCheck = "changed settings"

// checkLastSettings fails if the relay would refuse to succeed the last leader.
func (d *database) checkLastSettings(ctx context.Context) {
	if d.refuses(changesCheck, state.CheckOwnMarks(ctx, d.conn, &d.outbox, d.server)) {
		return
	}

	leavesKeep, err := state.Successor{Outbox: &d.outbox, Streams: d.cfg.Relay.Mode != relay.Polling}.Check(ctx, d.conn, d.server)
	if postgres.HasCode(err, pgerrcode.ReadOnlySQLTransaction) { // reading the state of a renamed table writes, which only doctor's session cannot
		err = nil
	}
	if !d.refuses(changesCheck, err) && leavesKeep {
		d.ok(changesCheck, "the last relay ran with RELAY_AFTER_PUBLISH=keep; a leader with mark completes that change by itself")
	}
}

// checkService fails if the relay would wait at the gate, and warns if a running leader of any shard has other values. It leaves
// the decision to checkCluster, which gets the id of the Kafka cluster.
func (d *database) checkService(ctx context.Context) {
	all, _ := state.SettingsOf(&d.outbox).ReadRecords(ctx, d.conn, d.server) // checkSupportTables reports an unusable walrelay_state
	found, _ := state.For(&d.outbox).ReadOwnTables(ctx, d.conn)              // likewise
	shards := shard.All(len(all))
	holders, err := leader.ReadHolders(ctx, d.conn, d.server.TableOID)

	chosen := slices.Contains(slices.Concat(d.outbox.Choices.Explicit, d.outbox.Choices.Accept), "KAFKA_PARTITIONER")
	d.waitsForPartitioner = !chosen && len(all) > 0 && all[0].IsZero()

	var candidate admission.Candidate
	if len(all) > 0 {
		candidate, _ = admission.ReadCandidate(ctx, d.conn, &d.outbox, d.server, found, all[0]) // other checks report an unreadable table
	}

	d.checkCluster = func(id string) {
		var changed admission.Differences
		for i, last := range all {
			mayBeRunning := err != nil || holders.Shards[shards[i]]
			c := candidate
			c.Cluster = id
			c.Observe(last, mayBeRunning && id != "")

			if differences := c.Decide(last); len(differences) > 0 {
				d.fail(changesCheck, "the relay would wait, because "+differences.String(),
					do("%s (docs/operate/changing-settings.md); if the change is intended, run this with these settings", differences.Correction()), shell("walrelay accept"))
				return
			}
			if mayBeRunning && len(changed) == 0 {
				changed = c.Compare(last.Settings)
			}
		}

		if len(changed) > 0 {
			d.warn("service", fmt.Sprintf("the leader of table %s has other settings, and all events follow those of whichever relay is the leader: here, %s",
				d.outbox.Table, changed), do("give all relays of the table the same settings, unless you are changing those"))
		}
	}
}

// checkPause warns if the relay would wait for walrelay resume.
func (d *database) checkPause(ctx context.Context) {
	p, err := state.PauseOf(&d.outbox).Read(ctx, d.conn)
	if err == nil && !p.Since.IsZero() { // checkSupportTables reports an unusable walrelay_state
		d.warn(pausedCheck, "publishing has been paused since "+p.Since.UTC().Format(time.RFC3339), shell("walrelay resume"))
	}
}

// checkStreamNames reports whether the relay would accept the names of its slot and publication. If not, the
// other checks would advise creating objects with those names.
func (d *database) checkStreamNames(ctx context.Context) bool {
	record, _, err := state.SlotOf(&d.outbox).Read(ctx, d.conn)
	if err != nil { // checkSupportTables reports an unusable walrelay_state
		return true
	}
	return !d.refuses(changesCheck, d.slots.CheckNames(ctx, d.conn, d.server, record))
}

// checkStoredSettings calls checkCluster. connected is nil if Kafka was not reached.
func (c *checker) checkStoredSettings(connected *cluster) {
	switch {
	case c.checkCluster == nil:
	case connected == nil:
		c.checkCluster("")
	default:
		c.checkCluster(connected.id)
	}
}
