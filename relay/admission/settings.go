package admission

import (
	"context"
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

// Memory holds the Seen of a table or shard. It may outlive a relay. The zero value is ready for use.
type Memory struct {
	mu   sync.Mutex // also orders the decisions of a SettingsGate
	seen Seen

	admitted atomic.Bool // the last decision was made under the advisory lock
}

// SettingsGate keeps a relay from publishing while Candidate.Decide reports a difference. A session asks it under the advisory
// lock, before it changes anything. A standby asks it too, so that it is not ready and gets no work.
type SettingsGate struct {
	Options
	waiting atomic.Pointer[WaitError] // nil unless the relay waits
	checked atomic.Pointer[string]    // the cluster id of the last decision; nil before the first

	// Memory.mu guards these.
	partitioner Differences // the result of the check at the first start
	since       time.Time   // when the wait began
	logged      string

	// Only the session uses these.
	sampled   bool // the partitioner was checked
	admitted  state.Record
	candidate Candidate
}

// WaitError is why the gate is closed.
type WaitError struct {
	Differences Differences
	Remedy      string // how to remove the differences
	Alternative string // introduces Command
	Command     string // accepts them

	Led   bool // another relay is the leader, and the cluster ids are not known to be equal
	Quiet bool // the difference may yet disappear by itself
}

// Error omits the advice, which the log and the status give once.
func (e *WaitError) Error() string { return "the relay waits, because " + e.Differences.String() }

// explain names this host, because kubectl exec would choose a ready pod, which has the old settings. One command serves all tenants.
func (g *SettingsGate) explain(d Differences, led bool) *WaitError {
	why := &WaitError{Differences: d, Remedy: d.Correction(), Alternative: "if the change is intended, run", Command: g.Outbox.Command("accept"), Led: led}
	if g.Discovered {
		why.Command = "walrelay accept"
	}

	switch host, _ := os.Hostname(); {
	case host == "": // the command is usable without it
	case os.Getenv("KUBERNETES_SERVICE_HOST") != "":
		why.Command = "kubectl exec -it " + plain.Quote(host) + " -- " + why.Command
	default:
		why.Alternative += " this with the settings of the relay on host " + plain.Quote(host)
	}

	// Unlike the command, the variable would let a stray relay or a second service replace a running leader.
	if !led && !d.Has(ServiceVariable) {
		why.Remedy += "; to accept the change without a shell, start the relay once with RELAY_ACCEPT=" + d.Names()
	}
	why.Remedy += " (docs/operate/changing-settings.md)"
	return why
}

// Waiting returns why the relay waits, or nil.
func (g *SettingsGate) Waiting() *WaitError { return g.waiting.Load() }

// Outdated reports whether a standby must decide again: it has learned another cluster id, or it was the leader, and may
// have lost the lock by stepping down for walrelay accept.
func (g *SettingsGate) Outdated() bool {
	checked := g.checked.Load()
	return g.Memory.admitted.Load() || checked != nil && *checked != g.Cluster.ID()
}

// admit decides for a session that holds the advisory lock.
func (g *SettingsGate) admit(ctx context.Context, conn *pgx.Conn, last state.Record, info table.Info, found state.OwnTables) (err error) {
	g.admitted = last
	g.candidate, err = ReadCandidate(ctx, conn, g.Outbox, info, found, last)
	if err != nil {
		return err
	}

	g.Memory.mu.Lock()
	defer g.Memory.mu.Unlock()
	g.Memory.admitted.Store(true)
	g.candidate.Cluster = g.Cluster.ID()
	return g.decideLocked(&g.candidate, last, false)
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
func (g *SettingsGate) CheckStandby(ctx context.Context, conn *pgx.Conn, info table.Info, isStandby func() bool) error {
	last, found, err := readStored(ctx, conn, g.Outbox, info)
	if err != nil {
		return err
	}

	c, err := ReadCandidate(ctx, conn, g.Outbox, info, found, last)
	if err != nil {
		return err
	}

	c.Cluster = g.Cluster.ID()
	led := false
	if last.Routing.Cluster != "" && c.Cluster != last.Routing.Cluster {
		led, err = leader.IsLed(ctx, conn, info.TableOID, g.Outbox.Shard)
		if err != nil {
			return err
		}
	}

	g.Memory.mu.Lock()
	defer g.Memory.mu.Unlock()
	if !isStandby() { // a session has decided meanwhile, and the leader may be this relay
		return nil
	}

	g.Memory.admitted.Store(false)
	return g.decideLocked(&c, last, led)
}

func readStored(ctx context.Context, conn *pgx.Conn, o *table.Outbox, info table.Info) (state.Record, state.OwnTables, error) {
	b := postgres.NewBatch(conn)
	ownTables := state.For(o).QueueOwnTables(ctx, b)
	record := state.SettingsOf(o).QueueRecord(ctx, b, info)

	found, err := ownTables()
	if err != nil {
		return state.Record{}, found, err
	}

	last, err := record()
	return last, found, err
}

func (g *SettingsGate) decideLocked(c *Candidate, last state.Record, led bool) error {
	c.Seen = g.Memory.seen
	c.Observe(last, led)
	g.Memory.seen = c.Seen
	g.checked.Store(new(c.Cluster))

	d := c.Decide(last)
	if last.IsZero() {
		d = append(d, g.partitioner...)
	}
	if len(d) == 0 {
		g.Memory.seen.Accepted = last.Changes.Accepted
		g.openLocked()
		return nil
	}

	var grace time.Duration
	switch {
	case c.Cluster == "" && (d.Has(ClusterVariable) || d.Has(DatabaseVariable)):
		grace = unknownGrace
	case d.Names() == ClusterVariable && c.origin().Brokers == last.Origin.Brokers:
		grace = replacedGrace
	}

	return g.closeLocked(g.explain(d, led), grace)
}

func (g *SettingsGate) openLocked() {
	g.waiting.Store(nil)
	if g.logged != "" && logonce.Forget(g.Log, g.logged) {
		g.Log.Info("the settings no longer keep this relay from publishing")
	}
	g.logged = ""
}

// closeLocked logs a reason once for all tenants that share it.
func (g *SettingsGate) closeLocked(why *WaitError, grace time.Duration) error {
	if g.Waiting() == nil {
		g.since = time.Now()
	}

	why.Quiet = time.Since(g.since) < grace
	g.waiting.Store(why)

	reason := why.Differences.String()
	if why.Quiet || g.logged == reason {
		return why
	}

	logonce.Forget(g.Log, g.logged)
	g.logged = reason
	if logonce.First(g.Log, reason) {
		g.Log.Error("not publishing: this relay waits as a standby until its settings are corrected or accepted", "reason", reason, "remedy", why.Remedy)
		g.Log.Error(why.Alternative, "command", why.Command)
	}
	return why
}

// checkFirstStart compares the partitioner with the existing records, once. advice follows the fix.
func (g *SettingsGate) checkFirstStart(ctx context.Context, conn *pgx.Conn, info table.Info, advice string) error {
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
	d[0].Fix += advice
	g.partitioner = d
	return g.closeLocked(g.explain(d, false), 0)
}

// succeed returns what the admitted session stores in place of stored, and warns of the values that it changes.
func (g *SettingsGate) succeed(stored state.Settings) state.Settings {
	last := g.admitted
	last.Settings = stored // those of a copied table have been reset since

	d := g.candidate.compare(stored.Current)
	missing := g.candidate.missingVariables(last)
	switch {
	case g.candidate.isRollback(last, missing):
		logonce.Warn(g.Log, "returns "+d.String(), "this relay returns to the settings of an earlier leader", "differences", d.String(),
			"remedy", "if that is no rollback, "+missing.Correction()+" on this relay")
	case len(d) > 0:
		remedy := "if that is unintended, roll back, and accept the earlier settings if the relay then waits; " +
			"if events have reached the wrong topics or have the wrong form, run " + g.Outbox.Command("replay --since <the time of this line>")
		if g.Discovered { // only the first tenant logs it
			remedy += ", and the same for every other table of OUTBOX_TABLES"
		}
		logonce.Warn(g.Log, "succeeds "+d.String(), "this relay has other settings than the last leader", "differences", d.String(), "remedy", remedy)
	}
	return g.candidate.Succeed(last)
}
