package tables

import (
	"os/exec"
	"regexp"
	"slices"
	"strings"
	"testing"

	"walrelay/test/harness"
	"walrelay/test/integration/fixture"
)

const (
	filenodesSQL   = "SELECT string_agg(relfilenode::text, ' ' ORDER BY oid) FROM pg_class WHERE relname IN ('outbox', 'part0', 'part1')"
	publicationSQL = "SELECT concat(p, (SELECT count(*) FROM pg_publication_rel)) FROM pg_publication p"
)

var narrowing = regexp.MustCompile(`BEGIN; .*; COMMIT`)

// The relay continues with keep and the same records. The command changes no publication, but its statements do so without a gap.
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
			publication := o.DB.Text(t, publicationSQL)
			output := o.command(0, "migrate", "mark")
			containsWords(t, output, "RELAY_AFTER_PUBLISH=mark RELAY_MODE=auto", `"created_at" is not added`, "in the table: about 3)", "slots on its standbys")
			if strings.Index(output, "logical subscriber") > strings.Index(output, "# add ") {
				t.Errorf("the warning does not precede the change:\n%s", output)
			}
			o.await(publication, publicationSQL)

			o.exec(narrowing.FindString(output))
			o.insert(4, 6)
			records := o.expect(sequence(1, 6)...)
			if before, after := records[0].Headers, records[5].Headers; len(before) != len(after) {
				t.Errorf("the headers have changed from %q to %q", before, after)
			}
			o.await(files, filenodesSQL)
			o.await("0 3", "SELECT concat(count(published_at), ' ', count(nullif(walrelay_order, 0))) FROM outbox")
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
			relay = o.leaveKeep()
			doctor := o.expectExitCode(0, fixture.Command(t, append(o.Environ(), "DATABASE_URL="+o.role), "doctor"))
			lacks(t, doctor, "todo keep", "todo row order", "todo retention", "warn index", "lacks the DELETE privilege", "warn dead letters")
			relay.Stop(t)

			o.dropSlot()
			o.insert(7, 20)
			o.exec("UPDATE outbox SET topic = NULL WHERE payload IN ('8', '11')") // moves them to the end of the table
			o.relay()
			o.expect(sequence(1, 20)...)
		})
	}
}

// Rows that still wait in the slot must not look published, or one that cannot be published would get no dead letter.
func TestBacklogStaysPending(t *testing.T) {
	o := newMarkOutbox(t, uuidColumn, "")
	o.stream().Stop(t)
	o.insert(1, 2)
	o.exec("INSERT INTO outbox (aggregate_id, topic, payload) VALUES ('b', 'not a topic', '3')")
	o.adopt(o.command(0, "migrate", "mark"))
	o.await("0", "SELECT count(published_at) FROM outbox")

	o.leaveKeep()
	o.exec("UPDATE outbox_dead_letter SET topic = NULL")
	o.command(0, "dead-letter", "retry")
	o.expect(1, 2, 3)
}

func TestDoesNotHideALostSlot(t *testing.T) {
	o := newMarkOutbox(t, uuidColumn, "")
	o.stream().Stop(t)
	o.dropSlot()
	o.insert(1, 1)
	o.adopt(o.command(0, "migrate", "mark"))
	containsWords(t, o.command(1, "doctor"), "walrelay slot recover")
	containsWords(t, o.expectExitCode(1, o.startRelay()), "walrelay slot recover")
	o.await("0", "SELECT count(published_at) FROM outbox")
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

// The column walrelay_order must not change what ordinary writers see.
func TestWritersDoNotNoticeTheOrderColumn(t *testing.T) {
	o := newMarkOutbox(t, uuidColumn, "; CREATE SEQUENCE orders START 5000")
	o.command(0, "migrate", "mark")
	o.await("5000", "SELECT setval('orders', 4999); SELECT nextval('orders'); INSERT INTO outbox DEFAULT VALUES; SELECT lastval()")
	o.await("t", "SELECT atthasdef FROM pg_attribute WHERE attrelid = 'outbox'::regclass AND attname = 'walrelay_order'") // or Rails inserts NULL
	lacks(t, o.command(0, "doctor"), "todo row order")
	o.exec("INSERT INTO outbox SELECT * FROM jsonb_populate_record(NULL::outbox, jsonb_build_object('id', gen_random_uuid()))")
	containsWords(t, o.command(0, "doctor"), "todo row order", "have NULL in walrelay_order")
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
	o.expectExitCode(0, command)

	id := o.DB.Text(t, "SELECT id FROM outbox")
	partition := o.DB.Text(t, "DELETE FROM outbox RETURNING tableoid::regclass")
	o.exec("BEGIN; SET LOCAL ROLE pg_monitor; INSERT INTO " + partition + " (id) VALUES ('" + id + "'); INSERT INTO outbox DEFAULT VALUES; COMMIT")
	o.await("2", "SELECT count(DISTINCT walrelay_order) FROM outbox WHERE walrelay_order > 0")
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
	o.expectExitCode(1, command)

	first := o.start("migrate", "mark")
	o.logs(first, "index the pending rows")
	second := o.start("migrate", "mark")
	o.logs(second, "waiting for another")
	if _, err := snapshot.Exec(t.Context(), "COMMIT"); err != nil {
		t.Fatal(err)
	}
	o.expectExitCode(0, first)
	o.expectExitCode(0, second)
	o.await("3 true", "SELECT count(*) || ' ' || bool_and(indisvalid) FROM pg_index WHERE indexrelid::regclass::text LIKE '%walrelay_ordered'")
}

// As a versioned migration, the SQL also runs on databases that have no slot, no relay and no role for one.
func TestPrintedSQLPreparesAnyDatabase(t *testing.T) {
	if _, err := exec.LookPath("psql"); err != nil {
		harness.Skip(t, t.Name(), "psql is not on the PATH")
	}

	o := newMarkOutbox(t, uuidColumn, "; CREATE PUBLICATION events FOR ALL TABLES", "OUTBOX_COLUMN_PUBLISHED_AT=-")
	o.stream()
	lines := slices.DeleteFunc(strings.Split(o.command(0, "migrate", "mark", "--print"), "\n"), func(line string) bool { return strings.HasPrefix(line, "#") })
	script := strings.Join(lines, "\n")
	empty := o.DB.Server.Database(t)
	empty.Exec(t, "CREATE TABLE outbox ("+uuidColumn+")")

	for url, script := range map[string]string{o.DB.URL(): script, empty.URL(): strings.ReplaceAll(script, o.Role(), "no_such_role")} {
		psql := exec.CommandContext(fixture.Within(t, fixture.Limit), "psql", "-X", "-v", "ON_ERROR_STOP=1", url)
		psql.Stdin = strings.NewReader(script)
		if out, err := psql.CombinedOutput(); err != nil {
			t.Fatalf("%v\n%s", err, out)
		}
	}
	containsWords(t, o.command(0, "migrate", "mark", "--print"), "Nothing is missing", "OUTBOX_COLUMN_PUBLISHED_AT=published_at")
}
