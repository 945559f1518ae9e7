package deadletter_test

import (
	"context"
	"strings"
	"testing"
	"time"

	"walrelay/checkpoint"
	"walrelay/postgres"
	"walrelay/postgres/deadletter"
	"walrelay/postgres/settle"
	"walrelay/postgres/shard"
	"walrelay/postgres/table"
	"walrelay/test/storetest"
)

// ownKey belongs to ownShard. A dead letter without a key belongs to otherShard.
const ownKey = "letter_key = 'k'"

var (
	ownShard   = shard.ID{Index: 2, Count: 2}
	otherShard = shard.ID{Index: 1, Count: 2}
)

func (r *rig) inShard(id shard.ID) deadletter.Store {
	o := *r.Outbox
	o.Shard = id
	return deadletter.For(&o)
}

// scoped is a statement, and a dead letter that it finds or changes.
type scoped struct {
	deadLetter string
	allShards  bool // the caller selects the dead letters
	run        func(deadletter.Store, deadletter.Survey) (found bool, err error)
}

func (r *rig) statements(ctx context.Context) map[string]scoped {
	type (
		store  = deadletter.Store
		survey = deadletter.Survey
	)
	exists := func(condition, parameter string) (found bool, err error) {
		sql := "/* walrelay:scope */ SELECT EXISTS (SELECT FROM public.outbox_dead_letter l WHERE " + strings.ReplaceAll(condition, "$5", parameter) + ")"
		err = postgres.Query(ctx, r.Conn, sql).Scan(&found)
		return found, err
	}

	return map[string]scoped{
		"Survey": {deadLetter: behind, run: func(st store, _ survey) (bool, error) {
			s, err := st.Survey(ctx, r.Conn, r.schema, context.Context.Err)
			return s.Count(deadletter.OpenRows) > 0, err
		}},
		"PublishableSQL": {deadLetter: behind, run: func(st store, _ survey) (bool, error) { return exists(st.PublishableSQL(r.schema, true), "'{}'") }},
		"ChangedSQL":     {deadLetter: behind, run: func(st store, _ survey) (bool, error) { return exists(st.ChangedSQL(), "'{0,0,1}'") }},
		"BlockedKeys": {deadLetter: behind, run: func(st store, s survey) (bool, error) {
			keys, _, err := st.BlockedKeys(ctx, r.Conn, r.schema, s, nil, 100)
			return keys.Len() > 0, err
		}},
		"Completed": {deadLetter: done, run: func(st store, s survey) (bool, error) {
			rows, _, err := st.Completed(ctx, r.Conn, r.schema, s)
			return len(rows) > 0, err
		}},
		"LastPosition": {deadLetter: positioned(at(16)), run: func(st store, _ survey) (bool, error) {
			p, err := st.LastPosition(ctx, r.Conn, false, 0)
			return p.LSN != 0, err
		}},
		"RepairAfterMove": {deadLetter: positioned(at(1 << 60)), run: func(st store, s survey) (bool, error) {
			return false, st.RepairAfterMove(ctx, r.Conn, r.Info, s)
		}},
		"CheckUnused": {deadLetter: behind, run: func(st store, _ survey) (bool, error) {
			_, err := st.CheckUnused(ctx, r.Conn, "")
			if err != nil && strings.Contains(err.Error(), "dead letters wait") {
				return true, nil
			}
			return false, err
		}},
		"Postpone": {deadLetter: retry, run: func(st store, s survey) (bool, error) { return st.Postpone(ctx, r.Conn, r.schema, s, "{}") }},
		"RetryTopics": {deadLetter: missingTopic, run: func(st store, _ survey) (bool, error) {
			_, err := st.RetryTopics(ctx, r.Conn, []string{"t"})
			return false, err
		}},
		"DeleteDiscardedRows": {deadLetter: discard, run: func(st store, _ survey) (bool, error) {
			return false, st.DeleteDiscardedRows(ctx, r.Conn, r.Info, r.schema, everything)
		}},
		"CompleteDiscards": {deadLetter: discard, run: func(st store, _ survey) (bool, error) {
			_, err := st.CompleteDiscards(ctx, r.Conn, r.schema, everything)
			return false, err
		}},
		"RecordFailures": {deadLetter: retry, allShards: true, run: func(st store, _ survey) (bool, error) {
			return false, st.RecordFailures(ctx, r.Conn, r.schema, []deadletter.Failure{{Row: rowOf(1, 1), Cause: settle.DeadLetter{Reason: settle.Poison}}})
		}},
		"UpdateRoutes": {deadLetter: behind, allShards: true, run: func(st store, _ survey) (bool, error) {
			return false, st.UpdateRoutes(ctx, r.Conn, []deadletter.Route{{DeadLetter: 1}})
		}},
		"NewSettler": {deadLetter: retry, allShards: true, run: func(st store, _ survey) (bool, error) {
			row := checkpoint.Row{RowID: 1}
			row.EventID[15] = 1
			_, err := st.NewSettler(r.Conn, r.Info, r.schema).Settle(ctx, []checkpoint.Pending{{Row: row}}, nil)
			return false, err
		}},
	}
}

func TestStatementsKeepToTheirTableAndShard(t *testing.T) {
	r := newRig(t, plainOutbox)
	for name, c := range r.statements(t.Context()) {
		r.fill(t, 1, example{deadLetter: and(ownKey, c.deadLetter), row: marked})
		s := r.survey(t)
		const contents = "SELECT l::text FROM outbox_dead_letter l UNION ALL SELECT o::text FROM outbox o"
		before := r.List(t, contents)
		affects := func(id shard.ID) bool {
			found, err := c.run(r.inShard(id), s)
			must(t, err)
			return found || r.List(t, contents) != before
		}

		_, err := c.run(deadletter.For(r.Replaced()), s)
		storetest.ExpectGuard(t, name, err)
		if c.allShards {
			if !affects(shard.ID{}) {
				t.Errorf("%s ignores the dead letter", name)
			}
			continue
		}

		if affects(otherShard) {
			t.Errorf("%s affects the dead letter of another shard", name)
		}
		if !affects(ownShard) {
			t.Errorf("%s ignores the dead letter of its own shard", name)
		}
	}

	ctx := t.Context()
	r.fill(t, 1, example{deadLetter: done}, example{})
	storetest.ExpectGuard(t, "Purge", deadletter.For(r.Replaced()).Purge(ctx, r.Conn, r.Info, r.schema, everything))
	r.ExpectGuardOf(t, "finish", func(o *table.Outbox) error {
		return deadletter.For(o).MarkPublished(ctx, r.Conn, r.Info, []checkpoint.Pending{{Row: rowOf(2, 2)}})
	})
	r.ExpectGuardOf(t, "foreign-positions", func(o *table.Outbox) error {
		return deadletter.For(o).RepairAfterMove(ctx, r.Conn, r.Info, r.survey(t))
	})
	r.ExpectGuardOf(t, "erase", func(o *table.Outbox) error {
		return deadletter.For(o).Erase(ctx, r.Conn, r.Info, time.Hour, func(context.Context, time.Time) error { return nil })
	})
}
