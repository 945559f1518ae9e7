package admission

import (
	"context"
	"fmt"
	"os"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/jackc/pgx/v5"

	"walrelay/internal/logonce"
	"walrelay/internal/plain"
	"walrelay/postgres"
	"walrelay/postgres/leader"
	"walrelay/postgres/state"
	"walrelay/postgres/table"
)

const (
	// ClusterInterval is how often a leader asks for its cluster's id, which an idle client would not notice to change.
	ClusterInterval = 10 * time.Second

	// These delay the report of a difference that usually disappears: an id that is not known yet, and a new id behind
	// the leader's own address, which the leader has yet to store.
	unknownGrace  = 5 * time.Second
	replacedGrace = 5 * ClusterInterval / 2
)

// Memory holds the state.Seen of a table or shard. It may outlive a relay. The zero value is ready for use.
type Memory struct {
	mu   sync.Mutex // also orders the decisions of a SettingsGate
	seen state.Seen

	admitted atomic.Bool // the last decision was made under the advisory lock
}

// SettingsGate keeps a relay from publishing while state.Table.Decide reports a difference. A session asks it under the advisory
// lock, before it changes anything. A standby asks it too, so that it is not ready and gets no work.
type SettingsGate struct {
	Options
	waiting atomic.Pointer[WaitError] // nil unless the relay waits
	checked atomic.Pointer[string]    // the cluster id of the last decision; nil before the first

	// Memory.mu guards these.
	partitioner state.Differences // the result of the check at the first start
	since       time.Time         // when the wait began
	logged      string

	// Only the session uses these.
	sampled  bool // the partitioner was checked
	admitted state.Record
	facts    state.Facts
}

// WaitError is why the gate is closed.
type WaitError struct {
	Differences    state.Differences
	Reason, Remedy string

	Led   bool // another relay is the leader, and the cluster ids are not known to be equal
	Quiet bool // the difference may yet disappear by itself
}

func (e *WaitError) Error() string { return e.Reason + ": " + e.Remedy }

// Explain describes the differences of an outbox. command is how to run walrelay accept with its settings.
func Explain(o *table.Outbox, d state.Differences, command string) *WaitError {
	return &WaitError{
		Differences: d,
		Reason:      fmt.Sprintf("these settings would send the events of table %s elsewhere or in another form: %s", o.Table, d),
		Remedy:      fmt.Sprintf("%s; or, if the change is intended, run %s (docs/operate/changing-settings.md)", d.Correction(), command),
	}
}

// acceptCommand names this host, because kubectl exec would choose a ready pod, which has the old settings.
func acceptCommand(o *table.Outbox) string {
	host, _ := os.Hostname() // an empty name leaves the command usable
	if os.Getenv("KUBERNETES_SERVICE_HOST") != "" && host != "" {
		return "kubectl exec -it " + plain.Quote(host) + " -- " + o.Command("accept")
	}
	return o.Command("accept") + " with the settings of this relay, on host " + plain.Quote(host)
}

// Waiting returns why the relay waits, or nil.
func (g *SettingsGate) Waiting() *WaitError { return g.waiting.Load() }

// Outdated reports whether a standby must decide again: it has learned another cluster id, or it was the leader, and may
// have lost the lock by stepping down for walrelay accept.
func (g *SettingsGate) Outdated() bool {
	checked := g.checked.Load()
	return g.Memory.admitted.Load() || checked != nil && *checked != g.Relay.Cluster()
}

// admit decides for a session that holds the advisory lock.
func (g *SettingsGate) admit(ctx context.Context, conn *pgx.Conn, last state.Record, info table.Info, found state.OwnTables) (err error) {
	g.admitted = last
	g.facts, err = state.For(g.Outbox).ReadFacts(ctx, conn, last, info, found, g.Relay.Cluster())
	if err != nil {
		return err
	}

	g.Memory.mu.Lock()
	defer g.Memory.mu.Unlock()
	g.Memory.admitted.Store(true)
	return g.decideLocked(last, info, g.facts, false)
}

// CheckLeader repeats the decision for a session that holds the advisory lock.
func (g *SettingsGate) CheckLeader(ctx context.Context, conn *pgx.Conn, info table.Info) error {
	last, found, err := readStored(ctx, conn, g.Outbox, info)
	if err != nil {
		return err
	}
	return g.admit(ctx, conn, last, info, found)
}

// CheckStandby decides for a relay without the advisory lock. It returns a *WaitError if the relay must wait.
func (g *SettingsGate) CheckStandby(ctx context.Context, conn *pgx.Conn, info table.Info) error {
	last, found, err := readStored(ctx, conn, g.Outbox, info)
	if err != nil {
		return err
	}

	facts, err := state.For(g.Outbox).ReadFacts(ctx, conn, last, info, found, g.Relay.Cluster())
	if err != nil {
		return err
	}

	led := false
	if last.Routing.Cluster != "" && facts.Cluster != last.Routing.Cluster {
		led, err = leader.IsLed(ctx, conn, info.TableOID, g.Outbox.Shard)
		if err != nil {
			return err
		}
	}

	g.Memory.mu.Lock()
	defer g.Memory.mu.Unlock()
	if !g.Relay.IsStandby() { // a session has decided meanwhile, and the leader may be this relay
		return nil
	}

	g.Memory.admitted.Store(false)
	return g.decideLocked(last, info, facts, led)
}

func readStored(ctx context.Context, conn *pgx.Conn, o *table.Outbox, info table.Info) (state.Record, state.OwnTables, error) {
	b := postgres.NewBatch(conn)
	ownTables := state.For(o).QueueOwnTables(ctx, b)
	record := state.For(o).QueueRecord(ctx, b, info)

	found, err := ownTables()
	if err != nil {
		return state.Record{}, found, err
	}

	last, err := record()
	return last, found, err
}

func (g *SettingsGate) decideLocked(last state.Record, info table.Info, facts state.Facts, led bool) error {
	stored := state.For(g.Outbox)
	facts.Seen = g.Memory.seen
	facts.Seen = stored.Observe(last, info, facts, led)
	g.Memory.seen = facts.Seen
	g.checked.Store(&facts.Cluster)

	d := stored.Decide(last, info, facts)
	if last.Settings == (state.Settings{}) {
		d = append(d, g.partitioner...)
	}
	if len(d) == 0 {
		g.Memory.seen.Accepted = last.Changes.Accepted
		g.openLocked()
		return nil
	}

	var grace time.Duration
	onlyCluster := !slices.ContainsFunc(d, func(one state.Difference) bool { return one.Variable != state.ClusterVariable })
	switch {
	case facts.Cluster == "" && (d.Has(state.ClusterVariable) || d.Has(state.DatabaseVariable)):
		grace = unknownGrace
	case onlyCluster && stored.Succeed(last, info, facts).Origin.Brokers == last.Origin.Brokers:
		grace = replacedGrace
	}

	return g.closeLocked(d, led, grace)
}

func (g *SettingsGate) openLocked() {
	g.waiting.Store(nil)
	if g.logged != "" {
		g.logged = ""
		g.Log.Info("the settings no longer keep this relay from publishing")
	}
}

func (g *SettingsGate) closeLocked(d state.Differences, led bool, grace time.Duration) error {
	if g.Waiting() == nil {
		g.since = time.Now()
	}

	// Unlike the command, the variable would let a stray relay or a second service replace a running leader.
	advice := acceptCommand(g.Outbox)
	if !led && !d.Has(state.ServiceVariable) {
		advice += ", or start the relay once with RELAY_ACCEPT=" + d.Names()
	}

	why := Explain(g.Outbox, d, advice)
	why.Led = led
	why.Quiet = time.Since(g.since) < grace
	g.waiting.Store(why)

	if !why.Quiet && g.logged != why.Reason {
		g.logged = why.Reason
		g.Log.Error("not publishing: this relay waits as a standby until its settings are corrected or accepted", "reason", why.Reason, "remedy", why.Remedy)
	}
	return why
}

// checkFirstStart compares the partitioner with the existing records, once.
func (g *SettingsGate) checkFirstStart(ctx context.Context, conn *pgx.Conn, info table.Info) error {
	if g.sampled || slices.Contains(g.Outbox.Choices.Accept, partitionerVariable) {
		return nil
	}

	d, err := g.Partitioner.Compare(ctx, conn, g.Outbox, info)
	if err != nil {
		return err
	}

	g.sampled = true
	if len(d) == 0 {
		return nil
	}

	g.Memory.mu.Lock()
	defer g.Memory.mu.Unlock()
	g.partitioner = d
	return g.closeLocked(d, false, 0)
}

// succeed returns what the admitted session stores in place of stored, and warns of the values that it changes.
func (g *SettingsGate) succeed(stored state.Settings, info table.Info) state.Settings {
	t := state.For(g.Outbox)
	if d := t.Compare(stored, info, ""); len(d) > 0 {
		logonce.Warn(g.Log, "succeeds "+d.String(), "this relay has other settings than the last leader", "differences", d.String(),
			"remedy", "if that is unintended, restore the previous values, and then run "+g.Outbox.Command("replay --since <the time of this line>"))
	}

	last := g.admitted
	last.Settings = stored // those of a copied table have been reset since
	return t.Succeed(last, info, g.facts)
}
