package supervisor

import (
	"crypto/sha256"
	"encoding/binary"
	"errors"
	"fmt"
	"slices"
	"time"

	"walrelay/postgres/leader"
	"walrelay/relay/admission"
)

// The replicas that are candidates for a pool divide its tables by a hash, because a lock per table
// and replica would fill PostgreSQL's lock table. A replica takes such a lock only to object to a table
// that it cannot publish. The hash then chooses among the other replicas.

// maxObjections bounds those locks. A replica on which more tables fail is not a candidate.
const maxObjections = 256

// division is a replica's state in the division of one pool. Group.mu guards it, except for unit.
type division struct {
	unit        leader.Unit
	candidateAt time.Time // when the unit last had a candidate
	placed      bool      // its tables have been divided
	joined      bool      // this replica may be a candidate
	allFit      bool      // it has joined, and had verified all tables in the last round
}

// objection returns the unit whose candidates are the replicas that object to a table.
func (d *division) objection(table uint32) leader.Unit {
	return leader.NewUnit(fmt.Sprintf("objection %d %d", d.unit, table), 0, 0)
}

// needsLeaders reports whether a watcher of db must know which tables have a leader.
func (g *Group) needsLeaders(db *database) bool {
	g.mu.Lock()
	defer g.mu.Unlock()

	return slices.ContainsFunc(g.watchers, func(w *watcher) bool {
		p := w.pool.Load()
		return w.health.db == db && (len(w.lastScan.skipped) > 0 || p != nil && !p.division.allFit)
	})
}

// fitness is whether this replica can publish a pooled table.
type fitness uint8

const (
	fit fitness = iota
	unverified
	failing
)

func (p *Pipeline) fitness(now time.Time) fitness {
	current := p.current.Load()
	verified, problem := current.relay.Verification()
	switch {
	case p.failure.Load() != nil, errors.As(problem, new(*admission.WaitError)):
		return failing
	case current.active(): // its session runs the same checks
		return fit
	case problem != nil, now.Before(p.assignment.avoidUntil):
		return failing
	case !verified:
		return unverified
	}
	return fit
}

// bid adds the locks that this replica wants for a pool, starts the relays of its tables and stops the
// others. If no replica has been able to publish for a while, each tries all tables, and their advisory
// locks decide.
func (w *watcher) bid(p *tablePool, r round, bids map[leader.Unit]leader.Bid) {
	g := w.health.group
	d := &p.division
	now := time.Now()
	tables := slices.DeleteFunc(slices.Clone(g.mu.pipelines), func(t *Pipeline) bool { return t.pool != p })
	candidates := r.placements[d.unit].Candidates
	alone := !slices.ContainsFunc(candidates, func(c leader.Replica) bool { return c != g.replica })

	failures := 0
	worseHere := w.health.assignment.ledElsewhere
	objects := make(map[*Pipeline]bool)
	d.allFit = d.joined
	for _, t := range tables {
		state := t.fitness(now)
		a := &t.assignment
		a.ledElsewhere = r.led[t.Settings.TableOID] && !t.current.Load().active()
		d.allFit = d.allFit && state == fit
		worseHere = worseHere || state != fit && a.ledElsewhere

		if state == failing {
			failures++
		}
		if state == failing || state == unverified && a.ledElsewhere {
			objects[t] = true
		}
	}

	// A new replica waits until it has verified every table that the others publish. It is not ready
	// before that either, so a rollout stops without moving a table.
	knowsTables := now.Sub(w.lastScan.at) < scanLifetime
	d.joined = d.joined || alone || r.led != nil && knowsTables && !worseHere
	candidate := d.joined && knowsTables && failures <= maxObjections && p.CanPublish()
	bids[d.unit] = leader.Bid{Candidate: candidate}

	locks := 0
	object := func(u leader.Unit) {
		if candidate && !alone && locks < maxObjections {
			bids[u] = leader.Bid{Candidate: true}
			locks++
		}
	}

	for _, t := range tables {
		if objects[t] {
			object(t.unit)
		}
	}

	for _, table := range w.lastScan.skipped {
		object(d.objection(table))
	}

	if len(candidates) > 0 {
		d.candidateAt = now
	} else if now.Sub(d.candidateAt) >= settleTime {
		candidates = []leader.Replica{g.replica}
	}

	if len(candidates) == 0 || now.Before(r.takeFrom) {
		return
	}

	d.placed = true
	for _, t := range tables {
		if !t.claimed.Load() {
			continue
		}
		objectors := slices.DeleteFunc(slices.Clone(r.placements[t.unit].Candidates), func(c leader.Replica) bool { return c == g.replica })
		if objects[t] { // the lock may not be taken or released yet
			objectors = append(objectors, g.replica)
		}
		t.place(owner(t.Settings.TableOID, candidates, objectors) == g.replica, now)
	}
}

// owner picks a replica by rendezvous hashing, so that one that joins or leaves moves only its share.
// It picks one that objects only if all do, so that some replica keeps trying and reports the error.
func owner(table uint32, candidates, objectors []leader.Replica) (best leader.Replica) {
	willing := slices.DeleteFunc(slices.Clone(candidates), func(c leader.Replica) bool { return slices.Contains(objectors, c) })
	if len(willing) == 0 {
		willing = candidates
	}

	var highest uint64
	for _, replica := range willing {
		sum := sha256.Sum256(fmt.Appendf(nil, "%d %d", table, replica))
		if score := binary.BigEndian.Uint64(sum[:]); score >= highest {
			best = replica
			highest = score
		}
	}

	return best
}
