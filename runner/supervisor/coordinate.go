package supervisor

import (
	"context"
	"slices"
	"time"

	"walrelay/internal/timing"
	"walrelay/postgres"
	"walrelay/postgres/leader"
)

const (
	roundInterval     = time.Second
	busyRoundInterval = 100 * time.Millisecond // while a unit has no assignee or locks are changing

	// replicaTimeout is when PostgreSQL releases the assignments of a frozen or disconnected replica.
	replicaTimeout = 15 * time.Second

	// settleTime lets every replica see a change before one acts on it without the others.
	settleTime = 3 * roundInterval

	// unableTime is how long a replica keeps work that only others can publish. Replicas notice
	// the start and the end of a general outage at different times.
	unableTime = 10 * time.Second

	// failurePenalty keeps a pipeline from returning at once to a replica on which it failed.
	failurePenalty = 2 * time.Minute
)

// assignment is the state of a pipeline in the division of work. Group.mu guards it.
type assignment struct {
	work       work
	since      time.Time // when the assignee changed, or this replica was last the target too
	offered    bool      // this replica has released it, but publishes until another takes it
	avoidUntil time.Time

	// ledElsewhere is set if the last round found that another replica publishes this pooled table. An entry can also stand
	// for the discovery of OUTBOX_TABLES. It is then set if another replica publishes a table that this one had to skip.
	ledElsewhere bool
}

// coordinate maintains the assignments in one database until ctx is cancelled. While it has no
// connection, running relays continue and no others start.
func (g *Group) coordinate(ctx context.Context, db *database) {
	for grace := time.Duration(0); ; grace = settleTime {
		err := g.coordinateSession(ctx, db, grace)
		if ctx.Err() != nil {
			return
		}
		if db.unavailable.Swap(&err) == nil {
			g.log.Warn("cannot coordinate with other replicas; retrying", "database", db.config.Database, "error", err)
		}
		_ = timing.Sleep(ctx, roundInterval)
	}
}

// coordinateSession takes no new work during grace, so that after a restart of PostgreSQL each
// replica gets back what it is running.
func (g *Group) coordinateSession(ctx context.Context, db *database, grace time.Duration) error {
	conn, err := postgres.Connect(ctx, db.config, replicaTimeout)
	if err != nil {
		return err
	}
	defer postgres.Close(conn.PgConn())

	if err := g.replica.Join(ctx, conn); err != nil {
		return err
	}

	for takeFrom := time.Now().Add(grace); ; {
		placements, err := leader.Placements(ctx, conn)
		if err != nil {
			return err
		}

		var led map[uint32]bool
		if g.needsLeaders(db) {
			led, err = leader.LedTables(ctx, conn)
			if err != nil {
				return err
			}
		}

		bids, vacant := g.decide(db, round{placements, led, takeFrom})
		changed, err := leader.Submit(ctx, conn, placements, bids)
		if err != nil {
			return err
		}

		db.unavailable.Store(nil)
		interval := roundInterval
		if changed || vacant {
			interval = busyRoundInterval
		}

		if err := timing.Sleep(ctx, interval); err != nil {
			return err
		}
	}
}

// round is what a replica knows about a database when it decides on its bids.
type round struct {
	placements map[leader.Unit]leader.Placement
	led        map[uint32]bool // the tables that have a leader; nil unless needsLeaders
	takeFrom   time.Time       // before this time, the replica takes no new work
}

// decide balances the work of all databases, and returns this replica's bids in db.
func (g *Group) decide(db *database, r round) (bids map[leader.Unit]leader.Bid, vacant bool) {
	g.mu.Lock()
	defer g.mu.Unlock()

	now := time.Now()
	var all []*work
	var own []*Pipeline
	for _, p := range g.mu.pipelines {
		if p.pool != nil || !p.claimed.Load() || p.db != db && p.db.unavailable.Load() != nil {
			continue
		}

		a := &p.assignment
		all = append(all, &a.work)
		if p.db != db {
			continue
		}

		current := r.placements[p.unit]
		if a.since.IsZero() || current.Assignee != a.work.placement.Assignee {
			a.since = now
		}

		a.work.placement = current
		own = append(own, p)
		vacant = vacant || current.Assignee == 0
	}

	balance(all)
	bids = make(map[leader.Unit]leader.Bid, len(own))
	for _, p := range own {
		bids[p.unit] = p.bid(now, r.takeFrom)
	}

	for _, w := range g.watchers {
		if w.health.db != db {
			continue
		}
		w.health.assignment.ledElsewhere = slices.ContainsFunc(w.lastScan.skipped, func(table uint32) bool { return r.led[table] })
		if p := w.pool.Load(); p != nil {
			w.bid(p, r, bids)
			vacant = vacant || !p.division.placed
		}
	}

	return bids, vacant
}

// bid starts or stops the relay according to the current assignee, and returns the locks to hold.
func (p *Pipeline) bid(now, takeFrom time.Time) leader.Bid {
	a := &p.assignment
	self := p.group.replica
	current := p.current.Load()
	able := p.failure.Load() == nil && current.relay.CanPublish() && now.After(a.avoidUntil)
	switch a.work.placement.Assignee {
	case 0:
		overdue := now.Sub(a.since) >= settleTime && (able || a.work.target == 0)
		take := current.active() && !a.offered || !now.Before(takeFrom) && (a.work.target == self || overdue)
		return leader.Bid{Candidate: able, Assignee: take}
	case self:
		p.place(true, now)
		if a.work.target == self {
			a.since = now
		}
		a.offered = now.Sub(a.since) >= unableTime || now.Sub(a.since) >= settleTime && slices.Contains(a.work.placement.Candidates, self)
		return leader.Bid{Candidate: able, Assignee: !a.offered}
	}

	p.place(false, now)
	return leader.Bid{Candidate: able}
}

// place starts the relay if its work is assigned here, and otherwise stops it.
func (p *Pipeline) place(here bool, now time.Time) {
	defer p.placed.Store(true)

	current := p.current.Load()
	if here {
		current.assign()
		return
	}
	if !current.active() {
		return
	}

	p.log.Info("handing over to another replica")
	if p.failure.Load() != nil {
		p.assignment.avoidUntil = now.Add(failurePenalty)
	}

	current.revoke()
	if !current.relay.ReachesKafka() {
		current.relay.Abort() // a graceful shutdown would only wait for its timeout
	}
}
