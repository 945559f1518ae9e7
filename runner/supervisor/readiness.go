package supervisor

import (
	"errors"
	"slices"
	"time"

	"walrelay/postgres/state"
)

// startupTime is how long a new process waits for pipelines that are neither ready nor failed.
const startupTime = 30 * time.Second

// ReplicaReady is like Ready, but ignores problems that another replica would not solve, provided
// that some pipeline is ready. Otherwise one failing pipeline would block rolling updates, and let
// Kubernetes evict all replicas at once.
func ReplicaReady(all []*Pipeline) error {
	var own []error
	anyReady := false
	for _, p := range all {
		if err := p.Ready(); err == nil {
			anyReady = true
		} else if p.blocksReplica() {
			own = append(own, p.Settings.Wrap(err))
		}
	}

	if !anyReady {
		return Ready(all)
	}

	return errors.Join(own...)
}

// blocksReplica reports whether an unready pipeline makes this process unfit to replace another: it
// is still starting, has the wrong shard count, or works on another replica.
func (p *Pipeline) blocksReplica() bool {
	g := p.group
	if p.failure.Load() == nil && time.Since(g.created) < startupTime {
		return true
	}

	if r := p.current.Load().relay; r.Relay != nil && errors.As(r.Ready(), new(state.ShardCountError)) {
		return true
	}

	g.mu.Lock()
	defer g.mu.Unlock()

	at := p.assignment.work.placement
	elsewhere := p.assignment.ledElsewhere || at.Assignee != g.replica && slices.Contains(at.Candidates, at.Assignee)
	return p.db.unavailable.Load() == nil && elsewhere
}
