package tables

import (
	"os/exec"
	"slices"
	"strings"
	"testing"

	"walrelay/test/harness"
	"walrelay/test/integration/fixture"
)

const filenodesSQL = "SELECT string_agg(relfilenode::text, ' ' ORDER BY oid) FROM pg_class WHERE relname IN ('outbox', 'part0', 'part1')"

// The publication is narrowed without a gap, and the relay continues with keep and the same records.
func TestRelayContinuesThroughTheMigration(t *testing.T) {
	t.Parallel()
	const options = " WITH (publish_via_partition_root = true)"
	for name, more := range map[string]string{
		"all tables":   "; CREATE PUBLICATION events FOR ALL TABLES",
		"listed":       "; CREATE TABLE other (); CREATE PUBLICATION events FOR TABLE outbox, other",
		"partitioned":  byHash + "; CREATE PUBLICATION events FOR ALL TABLES" + options,
		"inserts only": byHash + "; CREATE TABLE other (); CREATE PUBLICATION events FOR TABLE outbox, other WITH (publish = 'insert', publish_via_partition_root)",
	} {
		t.Run(name, func(t *testing.T) {
			o := newMarkOutbox(t, uuidColumn, more)
			relay := o.stream()
			o.insert(1, 3)
			o.expect(1, 2, 3)
			containsWords(t, o.command(0, "doctor"), "todo keep", "todo row order", "todo publication")
			files := o.DB.Text(t, filenodesSQL)
			containsWords(t, o.command(0, "migrate", "mark"), "RELAY_AFTER_PUBLISH=mark RELAY_MODE=auto", `"created_at" is not added`)
			o.insert(4, 6)
			records := o.expect(sequence(1, 6)...)
			if before, after := records[0].Headers, records[5].Headers; len(before) != len(after) {
				t.Errorf("the headers have changed from %q to %q", before, after)
			}
			o.await(files, filenodesSQL)
			o.await("3 3", "SELECT concat(count(published_at), ' ', max(walrelay_order)) FROM outbox")
			o.await("outbox false", "SELECT string_agg(tablename || ' ' || pubupdate, ', ') FROM pg_publication_tables JOIN pg_publication USING (pubname)")
			containsWords(t, o.command(0, "migrate", "mark", "--print"), "Nothing is missing")
			lacks(t, o.command(0, "doctor"), "todo row order", "todo publication")

			relay.Stop(t)
			again := o.stream()
			o.insert(7, 7)
			o.expect(sequence(1, 7)...)
			lacks(t, relay.Log()+again.Log(), "WAL gap")

			// The comment of the narrowed publication must not hide a later interruption.
			o.exec("BEGIN; ALTER PUBLICATION events DROP TABLE outbox; ALTER PUBLICATION events ADD TABLE outbox; COMMIT")
			o.logs(again, "WAL gap")
		})
	}
}

// After the switch the relay has its privileges, and recovers from a lost slot in insertion order.
func TestSwitchToMarkAndLoseTheSlot(t *testing.T) {
	t.Parallel()
	for name, c := range map[string]struct {
		columns, more string
		settings      []string
	}{
		"uuid":                            {uuidColumn, "", []string{"OUTBOX_COLUMN_PUBLISHED_AT=-", "RELAY_KEEP_DEAD_LETTERS=false"}},
		"hidden column":                   {uuidColumn + ", published_at date", byHash, []string{"OUTBOX_COLUMN_PUBLISHED_AT=-"}},
		"descending ids without an index": {"id bigint GENERATED ALWAYS AS IDENTITY (INCREMENT -1)", "", nil},
		"status":                          {uuidColumn + ", status text DEFAULT 'NEW'", "", []string{"OUTBOX_PENDING=status=NEW", "OUTBOX_PUBLISHED=status=SENT"}},
	} {
		t.Run(name, func(t *testing.T) {
			o := newMarkOutbox(t, c.columns, c.more, c.settings...)
			relay := o.stream()
			o.insert(1, 3)
			output := o.command(0, "migrate", "mark", "--retention", "24h")
			o.insert(4, 6)
			o.expect(sequence(1, 6)...)
			relay.Stop(t)
			o.adopt(output)
			relay = o.stream()
			o.await("mark", "SELECT snapshot::json->>'after_publish' FROM walrelay_state WHERE shard = 65793")
			doctor := o.finish(0, fixture.Command(t, append(o.Environ(), "DATABASE_URL="+o.role), "doctor"))
			lacks(t, doctor, "todo keep", "todo row order", "todo retention", "warn index", "lacks the DELETE privilege", "warn dead letters")
			relay.Stop(t)

			o.await("0", "SELECT count(*) FROM pg_replication_slots WHERE database = current_database() AND active")
			o.exec("SELECT pg_drop_replication_slot(slot_name) FROM pg_replication_slots WHERE database = current_database()")
			o.insert(7, 20)
			o.exec("UPDATE outbox SET topic = NULL WHERE payload IN ('8', '11')") // moves them to the end of the table
			o.relay()
			o.expect(sequence(1, 20)...)
		})
	}
}

// Rows that still wait in the slot must not look published, or one that cannot be published would get no dead letter.
func TestWaitsForTheBacklogAndSurvivesAKill(t *testing.T) {
	o := newMarkOutbox(t, uuidColumn, "")
	o.stream().Stop(t)
	o.insert(1, 2)
	o.exec("INSERT INTO outbox (aggregate_id, topic, payload) VALUES ('b', 'not a topic', '3')")
	first := o.start("migrate", "mark")
	o.logs(first, "wait until the existing rows are published")
	first.Kill(t)
	o.await("0", "SELECT count(*) FROM pg_attribute WHERE attrelid = 'outbox'::regclass AND attname = 'published_at'")

	second := o.start("migrate", "mark")
	o.logs(second, "waiting for another")
	o.stream()
	o.finish(0, second)
	o.await("3", "SELECT count(published_at) FROM outbox")
	o.exec("UPDATE outbox_dead_letter SET topic = NULL")
	o.command(0, "dead-letter", "retry")
	o.expect(1, 2, 3)
}

func TestRefusesToHideALostSlot(t *testing.T) {
	o := newMarkOutbox(t, uuidColumn, "")
	relay := o.stream()
	o.insert(1, 1)
	o.expect(1)
	relay.Stop(t)
	o.await("0", "SELECT count(*) FROM pg_replication_slots WHERE database = current_database() AND active")
	o.exec("SELECT pg_drop_replication_slot(slot_name) FROM pg_replication_slots WHERE database = current_database()")
	containsWords(t, o.command(1, "migrate", "mark"), "walrelay slot recover")
	o.await("0", "SELECT count(*) FROM pg_attribute WHERE attrelid = 'outbox'::regclass AND attname LIKE 'walrelay%'")
}

func TestRowsOfDeleteStayPending(t *testing.T) {
	o := newMarkOutbox(t, uuidColumn, "", "RELAY_AFTER_PUBLISH=delete")
	o.stream().Stop(t)
	o.insert(1, 3)
	o.adopt(o.command(0, "migrate", "mark"))
	o.await("0", "SELECT count(published_at) FROM outbox")
	o.relay()
	o.expect(1, 2, 3)
	o.await("3", "SELECT count(published_at) FROM outbox")
}

func TestWaitsForEveryShard(t *testing.T) {
	if harness.Postgres(t).Major < 15 {
		t.Skip("shards need row filters")
	}
	o := newMarkOutbox(t, uuidColumn, "", "RELAY_SHARDS=2")
	o.relay()
	o.await("2", "SELECT count(*) FROM pg_replication_slots WHERE database = current_database() AND active AND confirmed_flush_lsn IS NOT NULL")
	o.insert(1, 2)
	o.expect(1, 2)
	containsWords(t, o.command(0, "migrate", "mark", "--print"), "_1of2", "_2of2")
	o.command(0, "migrate", "mark")
	o.insert(3, 4)
	o.expect(1, 2, 3, 4)
}

func TestLeavesAPublicationThatAnotherSlotMayUse(t *testing.T) {
	o := newMarkOutbox(t, uuidColumn, "; CREATE PUBLICATION events FOR ALL TABLES")
	relay := o.stream()
	o.exec("SELECT pg_create_logical_replication_slot(current_database() || '_other', 'pgoutput')")
	output := o.command(0, "migrate", "mark")
	o.await("t", "SELECT puballtables FROM pg_publication")
	_, statements, _ := strings.Cut(output, "Once their readers use other publications, run: ")
	statements, _, _ = strings.Cut(statements, "\n")
	o.exec(statements)
	o.await("f", "SELECT puballtables FROM pg_publication")
	relay.Stop(t)
	again := o.stream()
	o.insert(1, 1)
	o.expect(1)
	lacks(t, relay.Log()+again.Log(), "WAL gap")
}

// An open transaction delays the command, but not the other writers, who need no new privilege either.
func TestWritersPassAWaitingMigration(t *testing.T) {
	o := newMarkOutbox(t, uuidColumn, byHash)
	o.exec("GRANT INSERT ON outbox, part0, part1 TO pg_monitor")
	open := o.DB.Connect(t)
	if _, err := open.Exec(t.Context(), "BEGIN; SELECT FROM outbox"); err != nil {
		t.Fatal(err)
	}
	command := o.start("migrate", "mark")
	o.logs(command, "retrying")
	o.insert(1, 1)
	if _, err := open.Exec(t.Context(), "COMMIT"); err != nil {
		t.Fatal(err)
	}
	o.finish(0, command)
	id := o.DB.Text(t, "SELECT id FROM outbox")
	partition := o.DB.Text(t, "DELETE FROM outbox RETURNING tableoid::regclass")
	o.exec("BEGIN; SET LOCAL ROLE pg_monitor; INSERT INTO " + partition + " (id) VALUES ('" + id + "'); INSERT INTO outbox DEFAULT VALUES; COMMIT")
	o.await("{1,2}", "SELECT array_agg(walrelay_order ORDER BY walrelay_order) FROM outbox")
}

func TestRebuildsAnInterruptedIndex(t *testing.T) {
	o := newMarkOutbox(t, uuidColumn, byHash)
	snapshot := o.DB.Connect(t)
	if _, err := snapshot.Exec(t.Context(), "BEGIN ISOLATION LEVEL REPEATABLE READ; SELECT 1"); err != nil {
		t.Fatal(err)
	}
	command := o.start("migrate", "mark")
	o.await("t", "SELECT bool_or(pg_terminate_backend(pid)) IS TRUE FROM pg_stat_progress_create_index "+
		"WHERE datname = current_database() AND phase = 'waiting for old snapshots'")
	o.finish(1, command)
	if _, err := snapshot.Exec(t.Context(), "COMMIT"); err != nil {
		t.Fatal(err)
	}
	o.command(0, "migrate", "mark")
	o.await("3 true", "SELECT count(*) || ' ' || bool_and(indisvalid) FROM pg_index WHERE indexrelid::regclass::text LIKE '%walrelay_ordered'")
}

func TestPrintedSQLPreparesTheTable(t *testing.T) {
	if _, err := exec.LookPath("psql"); err != nil {
		harness.Skip(t, t.Name(), "psql is not on the PATH")
	}
	o := newMarkOutbox(t, uuidColumn, "; CREATE PUBLICATION events FOR ALL TABLES", "OUTBOX_COLUMN_PUBLISHED_AT=-")
	o.stream()
	lines := slices.DeleteFunc(strings.Split(o.command(0, "migrate", "mark", "--print"), "\n"), func(line string) bool { return strings.HasPrefix(line, "#") })
	psql := exec.CommandContext(fixture.Within(t, fixture.Limit), "psql", "-X", "-v", "ON_ERROR_STOP=1", o.DB.URL())
	psql.Stdin = strings.NewReader(strings.Join(lines, "\n"))
	if out, err := psql.CombinedOutput(); err != nil {
		t.Fatalf("%v\n%s", err, out)
	}
	containsWords(t, o.command(0, "migrate", "mark", "--print"), "Nothing is missing", "OUTBOX_COLUMN_PUBLISHED_AT=published_at")
}
