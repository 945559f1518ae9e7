package admission

import (
	"context"
	"fmt"
	"slices"
	"time"

	"github.com/jackc/pgx/v5"

	"walrelay/internal/timing"
	"walrelay/postgres"
	"walrelay/postgres/leader"
	"walrelay/postgres/shard"
	"walrelay/postgres/state"
	"walrelay/postgres/table"
	"walrelay/postgres/tablecheck"
)

// One look at the lock proves nothing: it is free for a moment between a leader's sessions, and a relay that is about to
// wait holds it for a moment.
const (
	leaderLooks    = 5
	leaderInterval = 250 * time.Millisecond
)

// Acceptance is the work of walrelay accept for one table, with all its shards.
type Acceptance struct {
	Outbox      *table.Outbox // from setup.Routed, for the whole table
	Shards      int           // RELAY_SHARDS
	Cluster     string
	Partitioner Partitioner
}

// Review returns what Store would change, or nothing if no relay with these settings waits. It only reads.
func (a Acceptance) Review(ctx context.Context) (d Differences, err error) {
	err = a.withPlan(ctx, func(_ *pgx.Conn, _ table.Info, p acceptPlan) error {
		d = p.differences
		return nil
	})
	return d, err
}

// Store makes these the stored settings, and asks a running leader to compare its own with them.
func (a Acceptance) Store(ctx context.Context) error {
	return a.withPlan(ctx, func(conn *pgx.Conn, info table.Info, p acceptPlan) error {
		return pgx.BeginFunc(ctx, conn, func(tx pgx.Tx) error {
			for id, settings := range p.next {
				write := state.SettingsOf(a.Outbox.ForShard(id)).Amend
				if p.firstStart {
					write = state.SettingsOf(a.Outbox.ForShard(id)).Write
				}
				if err := write(ctx, conn, info, settings); err != nil {
					return err
				}
			}
			return a.Outbox.NotifyRequest(ctx, tx)
		})
	})
}

type acceptPlan struct {
	differences Differences
	next        map[shard.ID]state.Settings
	firstStart  bool // no shard has stored settings
}

func (p *acceptPlan) add(d Differences) {
	for _, one := range d {
		if !p.differences.Has(one.Variable) {
			p.differences = append(p.differences, one)
		}
	}
}

// withPlan calls f if there is a difference that may be accepted.
func (a Acceptance) withPlan(ctx context.Context, f func(*pgx.Conn, table.Info, acceptPlan) error) error {
	return a.Outbox.WithConn(ctx, func(conn *pgx.Conn, info table.Info) error {
		if info.TableOID == 0 {
			_, err := tablecheck.Inspect(ctx, conn, a.Outbox) // its error suggests existing tables
			return err
		}

		exists, why, err := state.For(a.Outbox).CheckAccess(ctx, conn)
		switch {
		case err != nil || !exists: // without walrelay_state, no relay waits
			return err
		case why != "":
			return &postgres.FatalError{Reason: "the stored settings cannot be changed", Remedy: why}
		}

		p, err := a.plan(ctx, conn, info)
		if err != nil || len(p.differences) == 0 {
			return err
		}

		// These checks rely on the stored settings, so accepting must not get a relay past them.
		if _, err := tablecheck.Inspect(ctx, conn, a.Outbox); err != nil {
			return err
		}
		for id := range p.next {
			if err := state.CheckOwnMarks(ctx, conn, a.Outbox.ForShard(id), info); err != nil {
				return err
			}
		}

		if err := a.checkNoLeader(ctx, conn, info, p.differences); err != nil {
			return err
		}
		return f(conn, info, p)
	})
}

func (a Acceptance) plan(ctx context.Context, conn *pgx.Conn, info table.Info) (acceptPlan, error) {
	p := acceptPlan{next: make(map[shard.ID]state.Settings)}
	found, err := state.For(a.Outbox).ReadOwnTables(ctx, conn)
	if err != nil {
		return p, err
	}

	records, err := state.SettingsOf(a.Outbox).ReadRecords(ctx, conn, info)
	if err != nil {
		return p, err
	}

	c, err := ReadCandidate(ctx, conn, a.Outbox, info, found, records[0])
	if err != nil {
		return p, err
	}

	c.Cluster = a.Cluster
	c.Strict = true
	for i, id := range shard.All(len(records)) {
		if last := records[i]; !last.IsZero() {
			p.add(c.Decide(last))
			p.next[id] = c.Accepted(last)
		}
	}

	if len(p.differences) > 0 { // show the explicit values too, which are stored with them
		for _, last := range records {
			p.add(c.Compare(last.Settings))
		}
	}
	if len(p.next) > 0 {
		return p, nil
	}

	p.firstStart = true
	for _, id := range slices.Concat(shard.All(len(records)), shard.All(a.Shards)) { // the first relay stores the shard count
		p.next[id] = c.Accepted(records[0])
	}

	p.differences, err = a.Partitioner.Compare(ctx, conn, a.Outbox, info)
	return p, err
}

// checkNoLeader refuses another cluster or service while a leader runs, whose environment the events belong to.
func (a Acceptance) checkNoLeader(ctx context.Context, conn *pgx.Conn, info table.Info, d Differences) error {
	if !d.Has(ClusterVariable) && !d.Has(ServiceVariable) {
		return nil
	}

	for held, free := 0, 0; ; {
		session, err := leader.Describe(ctx, conn, info.TableOID)
		if err != nil {
			return err
		}

		free++
		if session != "" {
			held++
			free = 0
		}

		if free == leaderLooks {
			return nil
		}
		if held == leaderLooks {
			return a.leaderError(ctx, conn, info, d, session)
		}
		if err := timing.Sleep(ctx, leaderInterval); err != nil {
			return err
		}
	}
}

func (a Acceptance) leaderError(ctx context.Context, conn *pgx.Conn, info table.Info, d Differences, session string) error {
	records, _ := state.SettingsOf(a.Outbox).ReadRecords(ctx, conn, info) // the session identifies the leader too
	if i := slices.IndexFunc(records, func(r state.Record) bool { return r.Leader != "" }); i >= 0 {
		session = records[i].Leader + ", " + session
	}

	return &postgres.FatalError{
		Reason: fmt.Sprintf("a relay with the stored settings is the leader of table %s (%s), and here %s", a.Outbox.Table, session, d),
		Remedy: "if it belongs to another environment or service, correct DATABASE_URL or OUTBOX_TABLE here; to replace it, stop it and its standbys " +
			"(on Kubernetes, scale their Deployment to 0 and back), and run " + a.Outbox.Command("accept") + " again",
	}
}
