package platforms

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"

	"walrelay/internal/localdev"
	"walrelay/internal/timing"
	"walrelay/outbox"
	"walrelay/postgres"
	"walrelay/test/harness"
	"walrelay/test/harness/oracle"
	"walrelay/test/integration/fixture"
)

// An asynchronous standby is promoted under two relays with the default settings. It lacks the slot, the latest
// commits, and the marks of rows that it does have. Dead letters are waiting, and the service keeps writing.
func TestAsynchronousFailover(t *testing.T) {
	t.Parallel()
	for _, winner := range []string{"former leader", "other relay"} {
		t.Run(winner, func(t *testing.T) {
			t.Parallel()
			p := newAsynchronousPair(t)
			leader := p.Binary(t)
			awaitStreams(t, leader, 1)

			other := p.Binary(t).Ready(t)
			stopWriters := p.startWriters(t)
			p.DB.Exec(t, insertEvent("blocked", "'not a topic'")+insertEvent("blocked", "NULL"))
			p.await(t, "2", waitingSQL)
			p.outrunStandby(t, leader)

			next := leader
			suspended := other
			if winner == "other relay" {
				next = other
				suspended = leader
			}

			suspended.Pause(t)
			streams := strings.Count(next.Log(), streamingLine)
			p.fail(t)
			awaitStreams(t, next, streams+1)
			suspended.Continue(t)

			p.DB.Exec(t, insertEvent("blocked", "NULL"))
			p.await(t, "3", waitingSQL)
			p.DB.Exec(t, "UPDATE outbox_dead_letter SET topic = NULL")
			p.Walrelay(t, 0, "dead-letter", "retry")
			p.await(t, "0", waitingSQL)

			stopWriters()
			p.Settled(t)
			suspended.Stop(t)
			next.Stop(t)
			p.verifySurvivors(t)
		})
	}
}

const (
	streamingLine = `"msg":"streaming"`
	waitingSQL    = "SELECT count(*) FROM outbox_dead_letter WHERE letter_done_at IS NULL"
)

func insertEvent(key, topic string) string {
	return fmt.Sprintf("INSERT INTO outbox (aggregate_type, aggregate_id, event_type, payload, topic) VALUES ('Order', '%s', 'Placed', '{}', %s);", key, topic)
}

func awaitStreams(t *testing.T, relay *fixture.Binary, n int) {
	t.Helper()
	fixture.Await(t, "the relay streams", func() bool { return strings.Count(relay.Log(), streamingLine) >= n })
}

// newAsynchronousPair returns a pair whose relays have the default mode, TLS and the minimal role.
func newAsynchronousPair(t *testing.T) *pair {
	p := newPair(t, 0, nil, nil)
	p.DB.Exec(t, "ALTER SYSTEM RESET synchronous_standby_names")
	p.DB.Exec(t, "SELECT pg_reload_conf()")
	p.await(t, "async", "SELECT sync_state FROM pg_stat_replication")
	p.Setenv("RELAY_MODE", "")
	p.Grant(t)
	p.Setenv("DATABASE_URL", p.eitherServer(harness.SecureURL(p.DB.URL(), p.Role())))
	return p
}

// eitherServer adds the standby to a URL of the primary.
func (p *pair) eitherServer(url string) string {
	primary := fmt.Sprint("127.0.0.1:", p.primary.Control().Port())
	both := fmt.Sprint(primary, ",127.0.0.1:", p.standby.Control().Port())
	return strings.Replace(url, primary, both, 1) + "&target_session_attrs=read-write"
}

func (p *pair) await(t *testing.T, want, sql string) {
	t.Helper()
	p.DB.Eventually(fixture.Within(t, fixture.Limit), t, want, sql)
}

// startWriters inserts events on whichever server is the primary. Each key gets only a few events, because a later
// one would hide that the key had ended on an older one.
func (p *pair) startWriters(t *testing.T) (stop func()) {
	url := p.eitherServer(p.DB.URL())
	ctx, cancel := context.WithCancel(t.Context())
	var writers sync.WaitGroup
	for writer := range 2 {
		writers.Go(func() {
			for n := 0; timing.Sleep(ctx, 100*time.Millisecond) == nil; {
				conn, err := pgx.Connect(ctx, url)
				if err != nil {
					continue
				}
				for ; err == nil && timing.Sleep(ctx, 20*time.Millisecond) == nil; n++ {
					_, err = conn.Exec(t.Context(), insertEvent(fmt.Sprint(writer, "-", n/4), "NULL"))
				}
				postgres.Close(conn.PgConn())
			}
		})
	}

	stop = func() {
		cancel()
		writers.Wait()
	}
	t.Cleanup(stop)
	return stop
}

// outrunStandby stops the standby once it has two pending rows of one key. The leader has published both, and then
// marks only the first. If it marked the second from memory after the failover, the key would end on the first.
func (p *pair) outrunStandby(t *testing.T, leader *fixture.Binary) {
	const rows = " FROM outbox WHERE aggregate_id = 'half marked'"
	first := p.DB.Connect(t)
	second := p.DB.Connect(t)

	run := func(conn *pgx.Conn, sql string) {
		if _, err := conn.Exec(t.Context(), sql); err != nil {
			t.Fatal(err)
		}
	}

	leader.Pause(t)
	run(first, insertEvent("half marked", "NULL"))
	run(second, insertEvent("half marked", "NULL"))
	run(first, "BEGIN; SELECT"+rows+" ORDER BY id LIMIT 1 FOR UPDATE")
	run(second, "BEGIN; SELECT"+rows+" ORDER BY id DESC LIMIT 1 FOR UPDATE")
	leader.Continue(t)

	p.await(t, "t", "SELECT flush_lsn >= '"+p.DB.Text(t, "SELECT pg_current_wal_lsn()")+"' FROM pg_stat_replication WHERE application_name = 'standby'")
	if err := p.standby.Control().Stop(t.Context(), localdev.Fast); err != nil {
		t.Fatal(err)
	}

	run(first, "COMMIT")
	p.await(t, "1", "SELECT count(published_at)"+rows)
	p.DB.Exec(t, insertEvent("blocked", "NULL")+insertEvent("lost commit", "NULL"))
	p.await(t, "3", waitingSQL)
	p.await(t, "1", "SELECT count(published_at) FROM outbox WHERE aggregate_id = 'lost commit'")
}

// verifySurvivors checks every guarantee for the events that the new primary has.
func (p *pair) verifySurvivors(t *testing.T) {
	rows := p.Rows(t)
	survived := make(map[outbox.EventID]bool)
	for _, row := range rows {
		survived[row.EventID] = true
	}

	all := oracle.FromRecords(p.ReadAll(t))
	records := slices.DeleteFunc(slices.Clone(all), func(r oracle.Consumed) bool { return !survived[r.EventID] })
	result := oracle.Verify(t, rows, records)
	if len(records) == len(all) || result.Duplicates == 0 {
		t.Errorf("%d records of lost commits and %d duplicates: the failover must lose commits and marks", len(all)-len(records), result.Duplicates)
	}
}
