package checkpoint

import (
	"context"
	"errors"
	"slices"
	"testing"

	"github.com/jackc/pgx/v5"

	"walrelay/test/harness"
)

// pair returns a Pair that splits batches of four or more rows, and a count of its Failed calls.
func (x *table) pair() (p *Pair, failed *int) {
	failed = new(int)
	p = &Pair{Settler: x.settler, Batch: 4, Connect: func(context.Context) (*pgx.Conn, error) { return x.db.Connect(x.t), nil }, Failed: func(error) { *failed++ }}
	x.t.Cleanup(p.Release)
	return p, failed
}

func (x *table) expectOf(p *Pair, names []string, want ...Outcome) {
	x.t.Helper()
	got, err := p.Settle(x.t.Context(), x.pending(names...), nil)
	if err != nil || !slices.Equal(got, want) {
		x.t.Errorf("rows %v are %v, %v, want %v", names, got, err, want)
	}
}

func TestTwoConnectionsSettleABacklog(t *testing.T) {
	harness.EachVersion(t, func(t *testing.T, server *harness.Server) {
		x := newTable(t, server, plainTable+deadLetterTable, Mark)
		x.insert(x.app, "a", "b", "c", "d", "e", "f", "g")
		p, failed := x.pair()
		if x.expectOf(p, []string{"a", "b", "c"}, Touched, Touched, Touched); p.second != nil {
			t.Error("three rows have opened a second connection")
		}

		release := x.holdLocks(`select from "Outbox events" where aggregate_id in ('d', 'g') for update`)
		if x.expectOf(p, []string{"d", "e", "f", "g"}, Locked, Touched, Touched, Locked); p.second == nil {
			t.Error("four rows were settled by one connection")
		}

		release()
		x.expectOf(p, []string{"a", "d", "f", "g"}, Marked, Touched, Marked, Touched)
		if got := x.state(); got != "a+ b+ c+ d+ e+ f+ g+" || *failed > 0 {
			t.Errorf("the table has %q, and the second connection failed %d times", got, *failed)
		}

		// Dead letters keep their order.
		x.insert(x.app, "h", "i", "j", "k")
		x.deadLetter("h", "j")
		p, _ = x.pair()
		x.expectOf(p, []string{"h", "i", "j", "k"}, Touched, Touched, Touched, Touched)
		x.expectDeadLetters("h j")
	})
}

// If the first half fails, the second must not commit. Otherwise polling would republish only the
// older event of a key, after the newer one.
func TestSecondHalfIsNotSettledBeforeTheFirst(t *testing.T) {
	x := newTable(t, harness.Postgres(t), plainTable, Mark)
	x.insert(x.app, "a", "b", "c", "d")
	p, _ := x.pair()
	if !p.ensureSecond(t.Context()) {
		t.Fatal("there is no second connection")
	}

	x.exec(x.app, "select pg_terminate_backend($1)", x.settler.conn.PgConn().PID())
	if _, err := p.Settle(t.Context(), x.pending("a", "b", "c", "d"), nil); err == nil {
		t.Error("Settle succeeded on a terminated connection")
	}
	if got := x.state(); got != "a b c d" {
		t.Errorf("the table has %q, want no row settled", got)
	}
}

func TestSecondConnectionThatFails(t *testing.T) {
	x := newTable(t, harness.Postgres(t), plainTable, Mark)
	x.insert(x.app, "a", "b", "c", "d")
	all := []string{"a", "b", "c", "d"}
	p, failed := x.pair()
	if !p.ensureSecond(t.Context()) {
		t.Fatal("there is no second connection")
	}

	x.exec(x.app, "select pg_terminate_backend($1)", p.second.conn.PgConn().PID())
	x.expectOf(p, all, Touched, Touched, Locked, Locked)
	x.expectOf(p, all, Marked, Marked, Touched, Touched)
	if p.second != nil || *failed != 1 {
		t.Errorf("the second connection failed %d times, want once and no reconnect", *failed)
	}

	x.recreate(plainTable, Mark)
	x.insert(x.app, all...)
	p, failed = x.pair()
	p.Connect = func(context.Context) (*pgx.Conn, error) { return nil, errors.New("too many connections") }
	x.expectOf(p, all, Touched, Touched, Touched, Touched)
	if *failed != 1 {
		t.Errorf("the connection failure was reported %d times, want once", *failed)
	}
}

// A trigger that updates a shared row makes the first half wait for a lock that the second keeps
// until the first finishes. PostgreSQL cannot detect this deadlock.
func TestPairRecoversFromUndetectedDeadlock(t *testing.T) {
	x := newTable(t, harness.Postgres(t), plainTable+`; create table counter (n int); insert into counter values (0);
		create function count_one() returns trigger language plpgsql as $$ begin
			if new.aggregate_id = 'a' then perform pg_sleep(0.5); end if;
			update counter set n = n + 1; return null; end $$;
		create trigger count_one after update on "Outbox events" for each row execute function count_one()`, Mark)

	x.insert(x.app, "a", "b", "c", "d")
	all := []string{"a", "b", "c", "d"}
	p, failed := x.pair()
	x.expectOf(p, all, Locked, Locked, Locked, Locked)
	if p.second != nil || *failed != 1 {
		t.Errorf("the second connection was abandoned %d times, want once", *failed)
	}
	x.db.Eventually(t.Context(), t, "0", `select count(*) from pg_locks where relation = 'counter'::regclass and pid <> pg_backend_pid()`)
	x.expectOf(p, all, Touched, Touched, Touched, Touched)
}

func TestSecondConnectionKeepsKeyOrder(t *testing.T) {
	x := newTable(t, harness.Postgres(t), plainTable, Mark)
	x.insert(x.app, "a1", "b1", "a2", "b2", "c1", "c2", "c3", "c4", "c5")
	x.orderByInitial()
	p, _ := x.pair()
	release := x.holdLocks(`select from "Outbox events" where aggregate_id = 'a1' for update`)
	x.expectOf(p, []string{"a1", "b1", "a2", "b2"}, Locked, Touched, Locked, Touched)
	x.expectState("a1 a2 b1+ b2+ c1 c2 c3 c4 c5")
	release()
	x.expectOf(p, []string{"a1", "a2"}, Touched, Touched)

	x.holdLocks(`select from "Outbox events" where aggregate_id = 'c3' for update`)
	x.expectOf(p, []string{"c1", "c2", "c3", "c4"}, Touched, Touched, Locked, Locked)
	x.expectOf(p, []string{"c5"}, Locked)
}
