package pgfake_test

import (
	"context"
	"fmt"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/jackc/pglogrepl"

	"walrelay/test/pgfake"
)

// boundaries holds two cases for each allowance: if within is set, one that needs it, and otherwise a neighbouring
// one that must cause a violation with the given detail.
var boundaries = map[pgfake.Allowance]struct {
	detail string
	do     func(r *rig, within bool)
}{
	pgfake.TemporarySlot: {"is not resolved", func(r *rig, within bool) {
		ctx := context.Background()
		conn := r.replication()
		if _, err := pglogrepl.CreateReplicationSlot(ctx, conn, "own", "pgoutput", pglogrepl.CreateReplicationSlotOptions{Temporary: within}); err != nil {
			r.t.Fatal(err)
		}
		if err := pglogrepl.StartReplication(ctx, conn, "own", 0, startOptions); err != nil {
			r.t.Fatal(err)
		}
		confirm(&stream{t: r.t, conn: conn}, r.srv.Commit(row("a")))
	}},
	pgfake.DeletedBeforeHandover: {"is not resolved", func(r *rig, within bool) {
		deleted := row("a")
		deleted.Deleted = true
		txn := r.srv.Commit(deleted)
		until := txn.Final
		if within {
			until = txn.End
		}

		r.exec(fmt.Sprintf("/* walrelay:note */ INSERT INTO walrelay_state VALUES ('outbox', 0, 1, (SELECT (1)), 'streaming', '1:1:', '%s')", until))
		confirm(r.stream(), txn)
		if r.srv.Fates(txn)[0].Confirmed == within {
			r.t.Errorf("Fate.Confirmed is %v", within)
		}
	}},
	pgfake.RewoundSlot: {"this process confirmed", func(r *rig, within bool) {
		j := &checkedStream{rig: r, s: r.stream(), a: r.srv.Commit(row("a")), b: r.srv.Commit(row("b"))}
		j.settled(j.a)
		j.settled(j.b)

		confirm(j.s, j.b)
		_ = j.s.conn.Close(context.Background())
		synctest.Wait()
		if within {
			r.srv.Crash()
			r.srv.Start()
		}

		s := r.stream()
		synctest.Wait()
		s.status(j.a.End, j.a.End)
	}},
	pgfake.StalledProcess: {"no status for 31s", func(r *rig, within bool) {
		s := r.stream()
		stalled := "10.0.0.8"
		if within {
			stalled = "10.0.0.9"
		}
		r.srv.Checker().Excuse(stalled)
		time.Sleep(31 * time.Second)
		r.srv.Checker().Expect(stalled)
		s.status(0, 0)
	}},
}

func confirm(s *stream, txn *pgfake.Txn) {
	s.until(fmt.Sprintf("commit %s", txn.Final))
	s.status(txn.End, txn.End)
}

func (r *rig) exec(sql string) {
	r.t.Helper()
	if _, err := r.sql().Exec(context.Background(), sql); err != nil {
		r.t.Fatal(err)
	}
}

func TestAllowanceBoundaries(t *testing.T) {
	for _, a := range pgfake.Allowances {
		t.Run(string(a), func(t *testing.T) {
			b, ok := boundaries[a]
			if !ok {
				t.Fatal("the allowance has no neighbouring case that must fail")
			}

			bubble(t, pgfake.Config{}, func(r *rig) {
				b.do(r, true)
				r.expectNoViolations()
				if got := r.srv.Checker().Allowed(); got[a] != 1 {
					r.t.Errorf("the case within has needed %v", got)
				}
			})

			bubble(t, pgfake.Config{}, func(r *rig) {
				b.do(r, false)
				if got := r.srv.Checker().Violations(); len(got) != 1 || !strings.Contains(got[0].Detail, b.detail) {
					r.t.Errorf("the neighbour has violations %v, want %q", got, b.detail)
				}
			})
		})
	}
}
