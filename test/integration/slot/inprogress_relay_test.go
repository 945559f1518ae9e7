// The files inprogress_*_test.go test, on real servers, the transactions that PostgreSQL sends while they are in
// progress. The tests keep transactions open, which delays new slots, so they do not call t.Parallel.

package slot

import (
	"fmt"
	"slices"
	"strconv"
	"strings"
	"testing"

	"github.com/jackc/pgx/v5"

	"walrelay/test/harness"
	"walrelay/test/harness/oracle"
	"walrelay/test/integration/fixture"
)

func eachVersion(t *testing.T, test func(*testing.T, *harness.Server)) {
	harness.EachVersion(t, test, harness.Setting("logical_decoding_work_mem", "64kB"), harness.Setting("max_prepared_transactions", "2"))
}

const (
	otherTable = "CREATE TABLE other (v text); ALTER TABLE other ALTER v SET STORAGE EXTERNAL;"

	// bulk makes the server send the earlier changes of its transaction.
	bulk = "INSERT INTO other SELECT generate_series(1, 1000);"

	// spill has more than 4,096 TOAST chunks. The server can only spill them, until it has the whole row.
	spill = "INSERT INTO other VALUES (repeat('x', 9000000));"
)

// service writes to an outbox whose payloads start with a number, and whose topic has one partition.
type service struct {
	*fixture.Fixture
	t    *testing.T
	long *pgx.Conn
	want []int
}

func newService(t *testing.T, server *harness.Server, opts ...fixture.Option) *service {
	f := fixture.New(t, append(opts, fixture.On(server), fixture.Payload("text"), fixture.Set("KAFKA_TOPIC_PARTITIONS", "1"))...)
	f.DB.Exec(t, otherTable)
	return &service{Fixture: f, t: t, long: f.DB.Connect(t)}
}

func events(from, to int) string {
	return fmt.Sprintf(`INSERT INTO outbox (aggregate_type, aggregate_id, event_type, payload)
		SELECT 'Order', 'a', 'Created', rpad(n::text, 1000) FROM generate_series(%d, %d) n;`, from, to)
}

// exec runs statements on the connection of the long transaction.
func (s *service) exec(sql string) {
	s.t.Helper()
	if _, err := s.long.Exec(s.t.Context(), sql); err != nil {
		s.t.Fatal(err)
	}
}

// overtake commits an event and waits for it, so the relay has received everything that was written before.
func (s *service) overtake(n int) {
	s.t.Helper()
	s.DB.Exec(s.t, events(n, n))
	s.expect(n, n)
}

// expect waits for further events.
func (s *service) expect(from, to int) {
	s.t.Helper()
	for n := from; n <= to; n++ {
		s.want = append(s.want, n)
	}
	s.Events(s.t, len(s.want))
}

// verify requires exactly the expected events, in order.
func (s *service) verify() {
	s.t.Helper()
	var got []int
	for _, r := range s.ReadAll(s.t) {
		n, _ := strconv.Atoi(strings.TrimSpace(string(r.Value)))
		got = append(got, n)
	}
	if !slices.Equal(got, s.want) {
		s.t.Errorf("Kafka has %v, want %v", got, s.want)
	}
}

func (s *service) awaitStatistics(condition string) {
	s.t.Helper()
	s.DB.Eventually(fixture.Within(s.t, fixture.Limit), s.t, "1",
		"SELECT count(*) FROM pg_stat_replication_slots WHERE slot_name = '"+s.Slot+"' AND "+condition)
}

func TestHeldTransactions(t *testing.T) {
	eachVersion(t, func(t *testing.T, server *harness.Server) {
		s := newService(t, server)
		r := s.Relay(t).Ready(t)
		s.overtake(1)
		s.exec("BEGIN;" + events(10, 11) + "SAVEPOINT kept;" + events(12, 13) + "RELEASE kept; SAVEPOINT s;" + events(90, 91) + bulk)
		s.overtake(2)
		s.exec("ROLLBACK TO s;" + events(14, 15) + "DELETE FROM outbox WHERE payload::int >= 13;" + bulk + "COMMIT")
		s.expect(10, 15)

		s.exec("BEGIN;" + events(92, 93) + bulk)
		s.overtake(3)
		s.exec("ROLLBACK")
		s.overtake(4)
		s.awaitStatistics("stream_txns >= 2 AND spill_bytes = 0")
		r.Stop(t)
		s.verify()
		if n := r.Reconnects(t); n != 0 {
			t.Errorf("%d sessions were restarted:\n%s", n, r.Log())
		}
	})
}

func TestCrashWhileATransactionIsHeld(t *testing.T) {
	eachVersion(t, func(t *testing.T, server *harness.Server) {
		s := newService(t, server, fixture.Set("RELAY_DELIVERY", "exactly-once"))
		b := s.Binary(t).Ready(t)
		s.overtake(1)
		s.exec("BEGIN;" + events(10, 12) + bulk)
		s.overtake(2)
		s.Confirmed(t) // past the held rows

		b.Kill(t)
		b = s.Binary(t)
		s.overtake(3)
		s.exec(events(13, 14) + bulk + "COMMIT")
		s.expect(10, 14)
		b.Stop(t)
		s.verify()
	})
}

func TestOverflowAndReturn(t *testing.T) {
	eachVersion(t, func(t *testing.T, server *harness.Server) {
		s := newService(t, server, fixture.Set("RELAY_MEMORY_LIMIT", "32MiB"))
		r := s.Relay(t).Ready(t)
		s.overtake(1)
		s.exec("BEGIN;" + events(10, 1500))
		s.overtake(2)
		r.Await(t, "with pgoutput protocol 1")

		s.exec("COMMIT")
		s.expect(10, 1500)
		fixture.Await(t, "the relay returns to protocol 2", func() bool {
			s.DB.Exec(t, "CHECKPOINT") // which lets restart_lsn advance
			s.Confirmed(t)
			return strings.Contains(r.Log(), "return to pgoutput protocol 2")
		})

		s.overtake(3)
		s.DB.Exec(t, "SELECT pg_stat_reset_replication_slot('"+s.Slot+"')")
		s.exec(events(4, 4) + bulk)
		s.expect(4, 4)
		s.awaitStatistics("stream_txns > 0")
		r.Stop(t)
		s.verify()
		if log := r.Log(); r.Reconnects(t) != 2 || strings.Contains(log, "session ended") {
			t.Errorf("want two routine restarts:\n%s", log)
		}
	})
}

// In each case the server sends something that is then rolled back, without a Stream Abort that identifies it.
func TestRollbackThatProtocol2Hides(t *testing.T) {
	message := fmt.Sprintf(`SELECT pg_logical_emit_message(true, 'outbox',
		'{"event_id": "%s", "aggregate_type": "Order", "aggregate_id": "a", "event_type": "Created", "payload": "90"}');`, oracle.NewID())
	eachVersion(t, func(t *testing.T, server *harness.Server) {
		for _, c := range []struct {
			name, rolledBack string
			opts             []fixture.Option
		}{
			{"spilled", events(90, 90) + spill, nil},
			{"message", message + bulk, []fixture.Option{
				fixture.Set("REPLICATION_MESSAGE_PREFIX", "outbox"), fixture.Set("RELAY_AFTER_PUBLISH", "keep"), fixture.Set("RELAY_KEEP_DEAD_LETTERS", "true")}},
			{"undecodable", strings.Replace(events(90, 90), "'a'", `E'\x81'`, 1) + bulk, []fixture.Option{fixture.Encoded("WIN1252")}},
		} {
			t.Run(c.name, func(t *testing.T) {
				s := newService(t, server, c.opts...)
				r := s.Relay(t).Ready(t)
				s.overtake(1)
				s.exec("BEGIN;" + events(10, 10) + "SAVEPOINT s;" + c.rolledBack)
				s.overtake(2)
				s.exec("ROLLBACK TO s; RELEASE s;" + events(11, 11) + "COMMIT")
				s.expect(10, 11)

				s.overtake(3)
				r.Stop(t)
				s.verify()
				if log := r.Log(); strings.Contains(log, "session ended") || strings.Contains(log, "WAL gap") {
					t.Errorf("a session failed:\n%s", log)
				}
				t.Logf("used protocol 1: %v", strings.Contains(r.Log(), "with pgoutput protocol 1"))
			})
		}
	})
}
