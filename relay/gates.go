package relay

import (
	"context"
	"errors"
	"log/slog"
	"time"

	"github.com/jackc/pgx/v5"

	"walrelay/delivery"
	"walrelay/internal/timing"
	"walrelay/postgres/table"
	"walrelay/relay/admission"
	"walrelay/relay/monitor"
	"walrelay/replication/slotlifecycle"
)

const (
	gateInterval     = 2 * time.Second // between the decisions of a relay that waits
	gateSlotInterval = 5 * time.Second // between its checks for a lost slot
	clusterMaxAge    = time.Second     // of the id with which a standby decides
)

// gateWatch connects the two gates of package admission to a running relay: those of the stored settings and of the shard count.
type gateWatch struct {
	settings  *admission.SettingsGate
	sharding  *admission.Gate
	cluster   *clusterRecord
	activity  *activity
	modes     *modeSwitch
	lifecycle *slotlifecycle.Controller // nil with RELAY_MODE=polling
	latest    *delivery.LatestAdmission
	queries   queries
	host      host
	log       *slog.Logger

	due time.Time // of a standby's next decision; only tick uses it
}

// waiting reports whether the relay waits at a gate. problem is nil if it only waits for walrelay reshard.
func (g *gateWatch) waiting() (waits bool, problem error) {
	if closed, mismatch := g.sharding.Closed(); closed {
		return true, mismatch
	}
	if why := g.settings.Waiting(); why != nil {
		return true, why
	}
	return false, nil
}

// tick stores a leader's cluster id, or repeats a standby's decision if that is due.
func (g *gateWatch) tick(ctx context.Context) {
	switch {
	case g.activity.isLeader() || g.activity.pause.active():
		if g.latest.MayHaveState() {
			g.cluster.store(ctx)
		}
	case g.activity.isStandby() && !time.Now().Before(g.due) && (g.settings.Waiting() != nil || g.settings.Outdated()):
		err := g.queries.withConn(ctx, func(conn *pgx.Conn) error {
			info, err := g.queries.outbox.Describe(ctx, conn)
			if err != nil {
				return err
			}
			return g.checkStandby(ctx, conn, info)
		})
		if err != nil && !errors.As(err, new(*admission.WaitError)) { // the monitor reports connection failures
			g.log.Debug("cannot compare the settings with the stored ones", "error", err)
		}
		g.due = time.Now().Add(g.host.Stretch(gateInterval, false))
	}
}

// checkStandby returns a *admission.WaitError if this standby may not take over.
func (g *gateWatch) checkStandby(ctx context.Context, conn *pgx.Conn, info table.Info) error {
	if !g.activity.isStandby() {
		return nil
	}

	g.cluster.watcher.Refresh(ctx, clusterMaxAge)
	return g.settings.CheckStandby(ctx, conn, info, g.activity.isStandby)
}

// await blocks, without the advisory lock, until the gate opens that has refused the last session, if any.
func (g *gateWatch) await(ctx context.Context, refusal error) error {
	if errors.As(refusal, new(*admission.WaitError)) {
		return g.awaitSettings(ctx)
	}
	if closed, ok := errors.AsType[*admission.ClosedError](refusal); ok {
		return g.sharding.Wait(ctx, closed, g.modes.startOver)
	}
	return nil
}

// awaitSettings blocks until tick finds no difference. Meanwhile it only replaces a slot without which events would be lost.
func (g *gateWatch) awaitSettings(ctx context.Context) error {
	var slotDue time.Time
	var lastError string
	for g.settings.Waiting() != nil {
		if g.lifecycle != nil && !time.Now().Before(slotDue) {
			err := g.lifecycle.Guard.ReplaceLostSlot(ctx)
			if err != nil && ctx.Err() == nil && err.Error() != lastError {
				lastError = err.Error()
				g.log.Warn("cannot check or recreate the slot while the relay waits", "error", err)
			}
			slotDue = time.Now().Add(gateSlotInterval)
		}

		if err := timing.Sleep(ctx, fitnessInterval); err != nil {
			return err
		}
	}
	return nil
}

// clusterDiffers reports whether this relay waits because a running leader has another Kafka cluster.
func (g *gateWatch) clusterDiffers() bool {
	why := g.settings.Waiting()
	return why != nil && why.Led && !why.Quiet && why.Differences.Has(admission.ClusterVariable) && g.cluster.ID() != ""
}

// toDo returns the action for a relay that waits at the gate.
func (g *gateWatch) toDo() []monitor.ToDo {
	why := g.settings.Waiting()
	if why == nil || why.Quiet {
		return nil
	}
	return []monitor.ToDo{{Text: "To end the wait, " + why.Remedy + "; " + why.Alternative, Command: why.Command}}
}
