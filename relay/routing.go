package relay

import (
	"cmp"
	"context"
	"sync"
	"sync/atomic"
	"time"

	"github.com/jackc/pgx/v5"

	"walrelay/internal/logonce"
	"walrelay/postgres/leader"
	"walrelay/postgres/state"
	"walrelay/postgres/table"
	"walrelay/relay/monitor"
	"walrelay/sink/clusterid"
)

// A relay compares its settings with the stored ones as a new leader and as a standby. A difference only causes a
// warning, because it may be a deliberate change that is being rolled out.

// leaderRouting is what a leader knows of the Routing in walrelay_state.
type leaderRouting struct {
	sync.Mutex
	stored  table.Routing
	cluster string    // the latest id that this leader or its predecessor is known to have had
	retryAt time.Time // of a write that has failed
}

// Routing returns the Routing that this relay stores as the leader.
func (s *sources) Routing() table.Routing {
	r := s.outbox.Routing
	r.Cluster = s.host.cluster.ID()
	return r
}

// Succeed warns if a new leader differs from the last one. stored is the Routing that walrelay_state has now.
func (s *sources) Succeed(last state.Settings, info table.Info, stored table.Routing) {
	if d := state.For(&s.outbox).Compare(last, info, ""); len(d) > 0 { // noteRouting compares the cluster, which may become known later
		logonce.Warn(s.log, "succeeds "+d.String(), "this relay has other settings than the last leader", "differences", d.String(),
			"remedy", "if that is unintended, restore the previous values, and then run "+s.outbox.Command("audit"))
	}

	l := &s.leading
	l.Lock()
	l.stored = stored
	l.cluster = cmp.Or(last.Routing.Cluster, l.cluster)
	l.Unlock()
	s.noteRouting()
}

// noteRouting warns if the leader's cluster is not the last known one. It returns the Routing, and whether to store it now.
func (s *sources) noteRouting() (own table.Routing, due bool) {
	own = s.Routing()
	l := &s.leading
	l.Lock()
	defer l.Unlock()

	if own.Cluster != "" && l.cluster != "" && own.Cluster != l.cluster {
		clusterid.WarnReplaced(s.log, l.cluster, own.Cluster)
	}
	l.cluster = cmp.Or(own.Cluster, l.cluster)
	return own, own.Cluster != "" && own != l.stored && !time.Now().Before(l.retryAt)
}

// storeRouting stores what a leader has learned since its session began, which is normally its cluster id. It runs
// outside the session and on another connection, so that it can neither delay nor stop publishing.
func (s *sources) storeRouting(ctx context.Context) {
	if !s.isLeader() || s.shared.Outbox.Temporary || !s.shared.HasState() {
		return
	}
	own, due := s.noteRouting()
	if !due {
		return
	}

	var stored bool
	err := s.withConn(ctx, func(conn *pgx.Conn) (err error) {
		stored, err = state.For(&s.outbox).StoreRouting(ctx, conn, own, s.shared.Leadership.Process())
		return err
	})

	l := &s.leading
	l.Lock()
	defer l.Unlock()
	if err != nil || !stored {
		s.log.Debug("cannot store the kafka cluster's id", "error", err)
		l.retryAt = time.Now().Add(verifyInterval)
		return
	}
	l.stored = own
}

// leaderCheck is a standby's comparison of its settings with those of the running leader.
type leaderCheck struct {
	confirmed atomic.Pointer[state.Differences] // nil before the first comparison

	// Only the goroutine that calls checkFitness uses these.
	last        state.Differences
	unconfirmed bool // the comparison before the last had another result
	incomplete  bool // the last comparison lacked this relay's cluster id, or preceded its time as the leader
}

// observe records the result of a comparison, and reports whether it confirms a difference. One result does not
// suffice, because a new leader stores its settings only after it has taken the lock.
func (c *leaderCheck) observe(d state.Differences) (confirmed bool) {
	c.unconfirmed = len(d) > 0 && d.String() != c.last.String()
	c.last = d
	if !c.unconfirmed {
		c.confirmed.Store(&d)
	}
	return len(d) > 0 && !c.unconfirmed
}

// compareWithLeader warns if this standby would publish otherwise than the leader.
func (s *sources) compareWithLeader(ctx context.Context, conn *pgx.Conn, info table.Info, last state.Settings) {
	if !s.view().Standby {
		return
	}

	stored := state.For(&s.outbox)
	cluster := s.host.cluster.ID()
	s.standby.incomplete = cluster == "" && last.Routing.Cluster != ""

	d := stored.Compare(last, info, cluster)
	if len(d) > 0 {
		holders, err := leader.ReadHolders(ctx, conn, info.TableOID)
		if err != nil {
			s.log.Debug("cannot compare the settings with the leader's", "error", err)
			return
		}
		if !holders.Shards[s.outbox.Shard] {
			d = nil
		}
	}

	if s.standby.observe(d) {
		warning, remedy := stored.AdviseStandby(d)
		logonce.Warn(s.log, "leader "+d.String(), warning, "remedy", remedy)
	}
}

// needsComparison reports whether a standby that is otherwise verified must compare its settings again.
func (s *sources) needsComparison() bool {
	return len(s.standby.last) > 0 || (s.standby.incomplete && s.host.cluster.ID() != "")
}

// leaderDifferences returns how this relay differs from the leader, while it is a standby.
func (s *sources) leaderDifferences() state.Differences {
	if d := s.standby.confirmed.Load(); d != nil && s.isStandby() {
		return *d
	}
	return nil
}

// differencesToDo returns the action for leaderDifferences, if there are any.
func (s *sources) differencesToDo() []monitor.ToDo {
	d := s.leaderDifferences()
	if len(d) == 0 {
		return nil
	}

	_, remedy := state.For(&s.outbox).AdviseStandby(d)
	return []monitor.ToDo{{Text: "This standby has other settings than the leader: " + d.String(), Command: remedy}}
}
