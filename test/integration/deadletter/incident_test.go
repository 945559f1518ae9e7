package deadletter

import (
	"context"
	"fmt"
	"strconv"
	"strings"
	"testing"

	"github.com/jackc/pgx/v5"

	"walrelay/postgres/deadletter"
	"walrelay/postgres/table"
	"walrelay/test/harness/oracle"
	"walrelay/test/integration/fixture"
)

// A small version of the benchmark's drill. With small batches, a statement that reads all dead letters for each
// batch shows in PostgreSQL's counters.
func TestIncidentReadsEachDeadLetterFewTimes(t *testing.T) {
	t.Parallel()
	const discarded, retried = deadletter.RangeRows + 1, 3000
	f := fixture.New(t, fixture.Set("POLLING_BATCH_ROWS", "50"))
	r := f.Binary(t).Ready(t)
	w := f.Writer(t)

	// An earlier incident has left statistics by which no dead letter is open.
	f.DB.Exec(t, `ALTER TABLE outbox_dead_letter SET (autovacuum_enabled = off);
		INSERT INTO outbox_dead_letter (id, event_id, letter_reason, letter_done_at) SELECT -n, gen_random_uuid(), 'poison', now() FROM generate_series(1, 500) n;
		ANALYZE outbox_dead_letter`)

	f.DB.Exec(t, fmt.Sprintf(`INSERT INTO outbox (aggregate_type, aggregate_id, event_type, topic)
		SELECT 'Junk', n, 'Created', 'not a topic' FROM generate_series(1, %d) n`, discarded))
	f.Settled(t)

	var events []oracle.Event
	for i := range retried / 2 {
		events = append(events, poison(strconv.Itoa(i)), event(strconv.Itoa(i)))
	}
	fixture.Commit(t, w, events...)
	f.Settled(t)

	r.Stop(t)
	r = f.Binary(t).Ready(t)
	commit(t, w, event("healthy"), event("0"))
	f.Events(t, 1)

	f.DB.Exec(t, "UPDATE outbox_dead_letter SET topic = NULL WHERE aggregate_type = 'Order'")
	f.Walrelay(t, 0, "dead-letter", "retry", "--aggregate-type", "Order", "--wait", "0s")
	f.Events(t, retried/2)
	f.Events(t, len(w.Committed()))
	f.Walrelay(t, 0, "dead-letter", "discard", "--aggregate-type", "Junk", "--yes", "--wait", "0s")
	f.DB.Eventually(fixture.Within(t, fixture.Limit), t, "1", fmt.Sprint("SELECT count(letter_done_at) FROM outbox_dead_letter WHERE id = ", discarded))
	r.Stop(t)
	f.Verify(t, w.Committed())

	// A backend reports its counters when it exits, at the latest.
	f.DB.Eventually(fixture.Within(t, fixture.Limit), t, "0", "SELECT count(*) FROM pg_stat_activity WHERE usename = '"+f.Role()+"'")
	for _, c := range []struct {
		what, sql string
		limit     int
	}{
		{"rows", "seq_tup_read + idx_tup_fetch FROM pg_stat_user_tables", 100},
		{"pages", "heap_blks_read + heap_blks_hit + idx_blks_read + idx_blks_hit FROM pg_statio_user_tables", 130},
	} {
		total, err := strconv.Atoi(f.DB.Text(t, "SELECT "+c.sql+" WHERE relname = 'outbox_dead_letter'"))
		read := total / (discarded + retried)
		t.Logf("%d %s were read per dead letter", read, c.what)
		if err != nil || read == 0 || read > c.limit {
			t.Errorf("want 1 to %d %s (%v)", c.limit, c.what, err)
		}
	}
	fixture.Contains(t, r.Log(), "discarding dead letters in the background")
	awaitDeadLetters(t, f)
}

// A DELETE that is cancelled is repeated. The row is marked instead only if it cannot be deleted at all.
func TestDiscardAfterATimeout(t *testing.T) {
	t.Parallel()
	f := fixture.New(t, fixture.Superuser())
	f.DB.Exec(t, `CREATE SEQUENCE attempts;
		CREATE FUNCTION slow() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN
			IF nextval('public.attempts') = 1 THEN RAISE query_canceled; END IF; RETURN OLD; END $$;
		CREATE TRIGGER slow BEFORE DELETE ON outbox FOR EACH ROW EXECUTE FUNCTION slow()`)

	f.Binary(t).Ready(t)
	commit(t, f.Writer(t), poison("a"))
	awaitDeadLetters(t, f, "a poison")
	sendRequest(t, f, "discard", "true")
	awaitDeadLetters(t, f)
	if rows := f.DB.Text(t, "SELECT count(*) FROM outbox"); rows != "0" {
		t.Error("the discarded row is still in the outbox")
	}
}

// finding returns the last result of a check of doctor, or the zero value.
func finding(t *testing.T, f *fixture.Fixture, check string) (last fixture.Finding) {
	t.Helper()
	for _, found := range f.Doctor(t) {
		if found.Check == check {
			last = found
		}
	}
	return last
}

// runFix runs the statements of a finding as they are printed, and returns their number.
func runFix(t *testing.T, f *fixture.Fixture, found fixture.Finding) (statements int) {
	t.Helper()
	for _, step := range found.Fix {
		if step.How == "sql" {
			f.DB.Exec(t, step.Text)
			statements++
		}
	}
	return statements
}

// The checks that need more than 100,000 dead letters share a table, and run no relay.
func TestLimitsOfALargeTable(t *testing.T) {
	t.Parallel()
	const rows = deadletter.MaxRemembered + 2
	f := fixture.New(t, fixture.Set("RELAY_MEMORY_LIMIT", "32MiB"))
	f.DB.Exec(t, `DROP INDEX outbox_dead_letter_letter_idx1, outbox_dead_letter_letter_idx2, outbox_dead_letter_letter_key_idx;
		UPDATE pg_index SET indisvalid = false, indisready = false WHERE indrelid = 'outbox_dead_letter'::regclass AND indexprs IS NOT NULL`)

	for first := 1; first < rows; first += rows / 6 {
		f.DB.Exec(t, fmt.Sprintf(`INSERT INTO outbox_dead_letter (id, event_id, letter_key, letter_reason, letter_position, letter_error)
			SELECT n, md5(n::text)::uuid, n, 'poison', '1/' || to_hex(n) || '/0', repeat('x', 250) FROM generate_series(%d, %d) n`, first, first+rows/6-1))
	}

	if found := finding(t, f, "dead letters"); runFix(t, f, found) != 2 {
		t.Errorf("doctor does not build the missing and the invalid index: %+v", found)
	}
	if status := f.Walrelay(t, 0, "migrate", "status"); strings.Contains(status, "pending") {
		t.Errorf("after doctor's statements:\n%s", status)
	}

	store, conn, schema, survey := openStore(t, f)
	loadKeys := func() (int, error) {
		keys, _, err := store.BlockedKeys(t.Context(), conn, schema, survey, nil, deadletter.KeyLimitFor(f.Config(t).Relay.MemoryLimit))
		return keys.Len(), err
	}

	found := finding(t, f, "blocked keys")
	if _, err := loadKeys(); found.Status != "fail" || err == nil || !strings.Contains(err.Error(), found.Fix[0].Text) {
		t.Fatalf("doctor reports %+v, and a session %v", found, err)
	}

	name, value, _ := strings.Cut(found.Fix[0].Text, "=")
	f.Setenv(name, value)
	if keys, err := loadKeys(); keys != rows || err != nil || finding(t, f, "blocked keys").Status != "" {
		t.Errorf("with %s, doctor complains or a session loads %d keys (%v)", value, keys, err)
	}

	remembered, omitted, err := store.Unblocking(t.Context(), conn, schema, survey, false)
	if err != nil || len(remembered) != deadletter.MaxRemembered || !omitted.Replayable(2, false) || omitted.Replayable(3, true) {
		t.Errorf("got %d rows without %+v (%v), want all after LSN 2", len(remembered), omitted, err)
	}
}

func openStore(t *testing.T, f *fixture.Fixture) (deadletter.Store, *pgx.Conn, deadletter.Schema, deadletter.Survey) {
	t.Helper()
	cfg := f.Config(t)
	conn := f.DB.Connect(t)
	o, err := table.NewOutbox(cfg.Database.URL, cfg.Outbox, cfg.Relay.AfterPublish, nil)
	if err != nil {
		t.Fatal(err)
	}

	v, err := o.Describe(t.Context(), conn)
	if err != nil {
		t.Fatal(err)
	}

	store := deadletter.For(&o)
	schema, why, err := store.ReadSchema(t.Context(), conn, v)
	if err != nil || why != "" {
		t.Fatal(why, err)
	}

	survey, err := store.Survey(t.Context(), conn, schema, context.Context.Err)
	if err != nil {
		t.Fatal(err)
	}
	return store, conn, schema, survey
}

// Commands print what the latest release prints, and the same rows are publishable, with and without the indexes.
func TestIndexesChangeNoResult(t *testing.T) {
	t.Parallel()
	f := fixture.New(t)
	f.DB.Exec(t, "ALTER DATABASE "+f.DB.Name+" SET jit = off") // as in the relay's sessions
	f.DB.Exec(t, `ALTER TABLE outbox_dead_letter ALTER letter SET INCREMENT 7; SELECT setseed(0);
		INSERT INTO outbox_dead_letter (id, event_id, letter_key, letter_topic, letter_reason, letter_request, letter_done_at, letter_rest)
		SELECT n, gen_random_uuid(),
			CASE WHEN n % 400 = 1 THEN (SELECT string_agg(md5(i::text), '') FROM generate_series(1, 300) i) WHEN n % 20 > 0 THEN (random() * 300)::int::text END,
			(ARRAY['a', 'b', 'c'])[random() * 3], (ARRAY['poison', 'behind', 'paused'])[1 + n % 3], (ARRAY['retry', 'discard'])[random() * 8],
			CASE WHEN random() < 0.1 THEN now() END, CASE WHEN n > 2000 AND n % 20 = 0 THEN '{"key_unknown": true}'::json END
		FROM generate_series(1, 2500) n`)

	// The keys "busy 0" to "busy 39" have that many blockers of one topic. The first of another topic comes much later.
	f.DB.Exec(t, `INSERT INTO outbox_dead_letter (letter, id, event_id, letter_key, letter_topic, letter_reason) OVERRIDING SYSTEM VALUE
		SELECT n - 5000, -n, gen_random_uuid(), 'busy ' || n % 40,
			CASE WHEN n / 40 < n % 40 THEN 'a' WHEN n % 997 > 0 THEN 'b' END,
			CASE WHEN n / 40 < n % 40 OR n % 101 = 0 OR n % 997 = 0 THEN 'poison' ELSE 'behind' END
		FROM generate_series(1, 4000) n`)

	output := func(binary string) (text string) {
		for _, command := range []string{"list --json", "retry --dry-run --topic a", "discard --dry-run --reason poison --limit 300"} {
			b := fixture.Program(t, binary, f.Environ(), strings.Fields("dead-letter "+command)...)
			if b.Code(t) != 0 {
				t.Fatal(b.Log())
			}
			text += strings.Join(strings.Fields(b.Log()), " ")
		}

		store, conn, schema, survey := openStore(t, f)
		topics, rows, err := store.Publishable(t.Context(), conn, schema, survey, true, []string{"c"})
		if err != nil {
			t.Fatal(err)
		}
		where := strings.ReplaceAll(store.PublishableSQL(schema, true), "$5", "'{c}'")
		return text + fmt.Sprint(topics, rows) + f.DB.Text(t, "SELECT array_agg(letter ORDER BY letter) FROM outbox_dead_letter l WHERE "+where)
	}

	renamed := strings.NewReplacer(" poison ", " error ", " behind ", " blocked ") // in the tables, but not in JSON
	want := renamed.Replace(output(fixture.Release(t, fixture.LatestRelease)))
	if output(fixture.Build(t)) != want {
		t.Error("the results differ with the indexes")
	}
	f.DB.Exec(t, "DROP INDEX outbox_dead_letter_hashtextextended_expr_idx")
	if output(fixture.Build(t)) != want {
		t.Error("the results differ without the indexes")
	}
}
