package tables

import (
	"os"
	"regexp"
	"slices"
	"strings"
	"testing"

	"walrelay/internal/localdev"
	"walrelay/test/harness"
	"walrelay/test/harness/logcheck"
	"walrelay/test/integration/fixture"
)

// representatives has a table of testdata for each value of RELAY_AFTER_PUBLISH.
var representatives = []string{"status_column", "insert_and_delete", "append_only"}

// TestNoSessionFailsUnprovoked takes those tables, or all in TABLES_DIR, through a first start, streaming, a lost slot and
// a restart. The next session hides a failed one from the other tests.
func TestNoSessionFailsUnprovoked(t *testing.T) {
	dir, err := Folder()
	if err != nil {
		t.Fatal(err)
	}

	all, err := Read(dir)
	if err != nil || len(all) == 0 {
		t.Fatalf("%d tables in %s: %v", len(all), dir, err)
	}

	server := harness.Postgres(t)
	for _, table := range all {
		omitted := os.Getenv("TABLES_DIR") == "" && !slices.Contains(representatives, table.Name)
		if table.Refused != "" || omitted {
			continue
		}
		t.Run(table.Name, func(t *testing.T) {
			t.Parallel()
			newInstallation(t, server, table).liveThrough()
		})
	}
}

// installation is a migrated table with its rows, and a broker of its own.
type installation struct {
	t       *testing.T
	table   Table
	db      *harness.Database
	broker  string
	environ []string
	records int // how many Kafka must have
}

func newInstallation(t *testing.T, server *harness.Server, table Table) *installation {
	in := &installation{t: t, table: table, db: server.Database(t), broker: harness.FakeKafka(t, localdev.BrokerOptions{Partitions: 1}).Addr()}
	in.db.Exec(t, table.Schema)
	in.db.Exec(t, table.Rows)
	settings, output, err := inspect(t, in.db)
	if err != nil {
		t.Fatalf("inspect --env: %v\n%s", err, output)
	}

	environ := slices.Concat(settings, table.User, []string{"DATABASE_URL=" + in.db.URL(), "KAFKA_BROKERS=" + in.broker, "REPLICATION_SLOT=" + in.db.Name,
		"REPLICATION_RETRY_INTERVAL=1s", "HTTP_ADDR=127.0.0.1:0", "LOG_FORMAT=json"})
	if code := fixture.Command(t, environ, "migrate", "up").Code(t); code != 0 {
		t.Fatalf("migrate up exited with %d", code)
	}

	in.environ = withLeastPrivilege(t, in.db, environ)
	return in
}

func (in *installation) liveThrough() {
	t := in.t
	keeps := slices.Contains(in.table.User, "RELAY_AFTER_PUBLISH=keep")
	relay := fixture.Command(t, in.environ, "run")
	in.awaitStream(relay, 1)
	if !keeps { // by default, keep skips rows that predate the slot
		in.records = len(in.table.InTable())
	}
	in.awaitRecords()

	in.writeAgain()
	in.awaitRecords()
	in.expectFailedSessions(relay, 0)

	in.dropSlot(relay)
	if keeps {
		relay.Code(t) // it asks for the following command
		if code := fixture.Command(t, in.environ, "slot", "recover", "--yes").Code(t); code != 0 {
			t.Fatalf("slot recover exited with %d", code)
		}
	} else {
		in.awaitStream(relay, 2)
		in.writeAgain()
		in.awaitRecords()
		relay.Stop(t)
	}
	in.expectFailedSessions(relay, 1)

	in.writeAgain()
	relay = fixture.Command(t, in.environ, "run")
	in.awaitRecords()
	relay.Stop(t)
	in.expectFailedSessions(relay, 0)
}

// awaitStream waits until the relay streams from the nth slot that it has created.
func (in *installation) awaitStream(relay *fixture.Binary, n int) {
	in.t.Helper()
	fixture.Await(in.t, "the relay streams", func() bool {
		parts := strings.Split(relay.Log(), `"msg":"slot created"`)
		return len(parts) > n && strings.Contains(parts[n], `"msg":"streaming"`)
	})
}

var inserted = regexp.MustCompile(`(?m)^INSERT INTO (\S+)`)

// writeAgain replaces the published rows with pending ones.
func (in *installation) writeAgain() {
	for _, match := range slices.Backward(inserted.FindAllStringSubmatch(in.table.Rows, -1)) {
		in.db.Exec(in.t, "DELETE FROM "+match[1])
	}
	in.db.Exec(in.t, in.table.Rows)
	in.records += len(in.table.Records)
}

// awaitRecords waits until the slot has passed all rows, which are then settled, and counts their records.
func (in *installation) awaitRecords() {
	t := in.t
	t.Helper()
	written := in.db.Text(t, "SELECT pg_current_wal_lsn()")
	in.db.Eventually(fixture.Within(t, fixture.Limit), t, "t",
		"SELECT confirmed_flush_lsn >= '"+written+"' FROM pg_replication_slots WHERE slot_name = '"+in.db.Name+"'")
	if n := produced(t, in.broker); n != in.records {
		t.Fatalf("%d records are on Kafka, want %d", n, in.records)
	}
}

// dropSlot suspends the relay meanwhile, so that it loses exactly one session.
func (in *installation) dropSlot(relay *fixture.Binary) {
	t := in.t
	relay.Pause(t)
	defer relay.Continue(t)

	in.db.Eventually(fixture.Within(t, fixture.Limit), t, "0",
		"SELECT count(pg_terminate_backend(active_pid)) FROM pg_replication_slots WHERE slot_name = current_database()")
	in.db.Exec(t, "SELECT pg_drop_replication_slot(current_database())")
}

func (in *installation) expectFailedSessions(relay *fixture.Binary, want int) {
	in.t.Helper()
	if got := logcheck.Count(in.t, relay.Log(), "session ended, starting another"); got != want {
		in.t.Errorf("%d sessions have failed, want %d", got, want)
	}
}
