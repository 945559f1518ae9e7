package upgrades

import (
	"fmt"
	"slices"
	"strings"
	"testing"

	"walrelay/test/integration/fixture"
	"walrelay/test/staterow"
)

// An application calls the outbox_emit of a release, with the grants and prepared statements that it
// had before the upgrade. No call fails, whether the new relay takes over before or after its migration.
func TestMessagesAcrossAnUpgrade(t *testing.T) { testMessagesAcrossAnUpgrade(t, latestRelease) }

func testMessagesAcrossAnUpgrade(t *testing.T, released program) {
	t.Parallel()
	for _, s := range []setting{
		{"at-least-once", "wal", "keep", false}, {"at-least-once", "wal", "keep", true},
		{"exactly-once", "wal", "keep", false}, {"exactly-once", "wal", "keep", true},
	} {
		t.Run(s.String(), func(t *testing.T) {
			t.Parallel()
			f := newTable(t, released, s.mode, s.delivery, fixture.Set("RELAY_AFTER_PUBLISH", s.after),
				fixture.Set("RELAY_KEEP_DEAD_LETTERS", "true"), fixture.Set("REPLICATION_MESSAGE_PREFIX", "outbox"))
			r := succession{f: f}
			stream := func(p program) {
				relay := r.begin(t, p).Ready(t)
				fixture.Await(t, "the relay streams", func() bool { return strings.Contains(relay.Log(), `"msg":"streaming"`) })
			}

			migrate := func() {
				current.command(t, f, "migrate", "up")
				f.More(t, 50)
			}
			stream(released)

			role := f.DB.Name + "_shop"
			conn := f.DB.Connect(t)
			overloads := f.DB.Text(t, "SELECT string_agg(oid::regprocedure::text, ', ') FROM pg_proc WHERE proname = 'outbox_emit'")
			_, err := conn.Exec(t.Context(),
				fmt.Sprintf("CREATE ROLE %[1]s; GRANT EXECUTE ON FUNCTION %[2]s TO %[1]s; GRANT INSERT ON outbox TO %[1]s; SET ROLE %[1]s", role, overloads))
			if err != nil {
				t.Fatal(err)
			}

			stop := startWriter(t, conn, func(n int) (sql, key string) {
				return []string{
					"SELECT outbox_emit('Order', $2::text, 'Created', '{}', event_id => $1)",
					"SELECT outbox_emit('Order', $2::text::int, 'Created', '{}'::jsonb, event_id => $1)",
					insertSQL("outbox"),
				}[n%3], fmt.Sprint(n % 4)
			})
			f.More(t, 50)

			if s.migrated {
				migrate()
			}

			r.runs.Stop(t)
			stream(current)
			f.More(t, 50)
			if !s.migrated {
				migrate()
			}

			for _, next := range slices.Backward(released.turns()) {
				r.kill(t)
				stream(next)
				f.More(t, 50)
			}

			r.end(t, stop())
			if n := f.DB.Text(t, "SELECT count(*) FROM outbox_dead_letter"); n != "0" {
				t.Errorf("%s events became dead letters", n)
			}
		})
	}
}

// The release has recorded its prefix in walrelay_state, and a message waits in the slot.
func TestMessageRecordOfARelease(t *testing.T) {
	t.Parallel()
	for _, released := range releases[5:] {
		t.Run(string(released), func(t *testing.T) { testMessageRecord(t, released) })
	}
}

func testMessageRecord(t *testing.T, released program) {
	t.Parallel()
	f := newTable(t, released, "wal", "at-least-once", fixture.Set("RELAY_AFTER_PUBLISH", "keep"),
		fixture.Set("RELAY_KEEP_DEAD_LETTERS", "true"), fixture.Set("REPLICATION_MESSAGE_PREFIX", "outbox"))
	emit := func(payload string) { f.DB.Exec(t, "SELECT outbox_emit('Order', '1', 'Created', '"+payload+"')") }
	old := fixture.Program(t, released.path(t), f.Environ(), "run").Ready(t)
	emit("1")
	f.Events(t, 1)
	old.Stop(t)
	storesNotice := released != releases[16] && released != latestRelease
	if got := f.DB.Text(t, "SELECT paused_topics ? '/messages' FROM walrelay_state WHERE shard = "+staterow.Phase); got != "t" && storesNotice {
		t.Fatal("the release has not stored its notice")
	}
	emit("2")

	refused := fixture.Program(t, current.path(t), append(f.Environ(), "REPLICATION_MESSAGE_PREFIX="), "run")
	if code := refused.Code(t); code == 0 || !strings.Contains(refused.Log(), "has logical messages with the prefix") {
		t.Fatalf("without the prefix, the relay exits with %d:\n%s", code, refused.Log())
	}

	relay := fixture.Program(t, current.path(t), f.Environ(), "run").Ready(t)
	f.Events(t, 2)
	relay.Stop(t)
	if got := f.ReadAll(t); len(got) != 2 || string(got[0].Value) != "1" || string(got[1].Value) != "2" {
		t.Errorf("Kafka has %d records, want the messages 1 and 2", len(got))
	}
}
