package deadletter

import (
	"strings"
	"testing"

	"walrelay/test/harness"
	"walrelay/test/integration/fixture"
)

// An unpublishable row is dead-lettered and blocks only its key, also across a restart. After a fix
// and retry, the key's rows are published in order.
func TestPoisonRowIsDeadLettered(t *testing.T) {
	each(t, func(t *testing.T, f *fixture.Fixture) {
		w := f.Writer(t)
		r := f.Relay(t).Ready(t)
		commit(t, w, event("a"), poison("a"), event("a"), event("b"), event("a"), event("b"))
		awaitDeadLetters(t, f, "a poison", "a behind", "a behind")
		f.Events(t, 3)
		f.Settled(t)
		r.Await(t, "row dead-lettered")

		got := f.DB.Text(t, "SELECT letter_code || ' ' || (letter_error LIKE '%not a topic%') FROM outbox_dead_letter WHERE letter_reason = 'poison'")
		if got != "unroutable true" {
			t.Errorf("dead letter has code and error match %q", got)
		}
		r.Stop(t)

		id := f.DB.Text(t, "SELECT event_id::text FROM outbox_dead_letter WHERE letter_reason = 'poison'")
		fixture.Contains(t, f.Walrelay(t, 0, "status", "--json"), "blocking 2 more: event "+id)

		r = f.Relay(t).Ready(t)
		commit(t, w, event("a"), event("b"))
		awaitDeadLetters(t, f, "a poison", "a behind", "a behind", "a behind")
		if keys := r.Metric(t, "walrelay_keys_parked"); keys != 1 {
			t.Errorf("%v keys are blocked, want 1", keys)
		}

		f.DB.Exec(t, "UPDATE outbox_dead_letter SET topic = NULL WHERE letter_reason = 'poison'")
		sendRequest(t, f, "retry", "letter_reason = 'poison'")
		awaitDeadLetters(t, f)

		commit(t, w, event("a"))
		f.Settled(t)
		r.Stop(t)
		if v := f.Verify(t, w.Committed()); v.Duplicates > 0 {
			t.Errorf("%d events were published twice", v.Duplicates)
		}
	})
}

// A failed retry is logged and keeps the order. A blocked row cannot be retried ahead of its
// blocker. Discarding the blocker releases the key.
func TestRetryAndDiscard(t *testing.T) {
	each(t, func(t *testing.T, f *fixture.Fixture) {
		w := f.Writer(t)
		r := f.Relay(t).Ready(t)
		commit(t, w, poison("a"), event("a"), poison("a"), event("a"), poison("c"))
		awaitDeadLetters(t, f, "a poison", "a behind", "a behind", "a behind", "c poison")

		sendRequest(t, f, "retry", "letter_key = 'a' AND letter_reason = 'poison'")
		r.Await(t, "dead letters still cannot be published")
		f.DB.Eventually(fixture.Within(t, fixture.Limit), t, "2", "SELECT letter_attempts FROM outbox_dead_letter WHERE letter_key = 'a' ORDER BY letter LIMIT 1")
		awaitDeadLetters(t, f, "a poison", "a behind", "a behind", "a behind", "c poison")

		sendRequest(t, f, "retry", "letter = (SELECT max(letter) FROM outbox_dead_letter WHERE letter_key = 'a')")
		f.DB.Eventually(fixture.Within(t, fixture.Limit), t,
			"0", "SELECT count(*) FROM outbox_dead_letter WHERE letter_request IS NOT NULL AND letter_done_at IS NULL")
		awaitDeadLetters(t, f, "a poison", "a behind", "a behind", "a behind", "c poison")

		sendRequest(t, f, "discard", "letter_reason = 'poison'")
		awaitDeadLetters(t, f, "a poison", "a behind") // the third row cannot be published either
		sendRequest(t, f, "discard", "letter_reason = 'poison'")
		awaitDeadLetters(t, f)
		f.Settled(t)
		r.Stop(t)

		// Cleanup deletes old published or discarded dead letters, except the newest: the relay relies on
		// that row to detect whether PostgreSQL has lost commits.
		f.DB.Exec(t, "UPDATE outbox_dead_letter SET letter_done_at = now() - interval '25 hours'")
		r = f.Relay(t).Ready(t)
		f.DB.Eventually(fixture.Within(t, fixture.Limit), t, "1 true", "SELECT count(*) || ' ' || bool_and(letter_key = 'c') FROM outbox_dead_letter")
		r.Stop(t)
		if v := f.Verify(t, without(w.Committed(), 0, 2, 4)); v.Duplicates > 0 {
			t.Errorf("%d events were published twice", v.Duplicates)
		}
	})
}

// With RELAY_POISON_SCOPE=row, keys are not blocked.
func TestPoisonScopeRow(t *testing.T) {
	each(t, func(t *testing.T, f *fixture.Fixture) {
		w := f.Writer(t)
		r := f.Relay(t).Ready(t)
		commit(t, w, poison("a"), event("a"), event("a"))
		f.Settled(t)
		awaitDeadLetters(t, f, "a poison")
		r.Stop(t)
		f.Verify(t, without(w.Committed(), 0))
	}, fixture.Set("RELAY_POISON_SCOPE", "row"))
}

// Oversized rows are dead-lettered intact, even if they are too large for the relay to read.
func TestKindsOfPoison(t *testing.T) {
	each(t, func(t *testing.T, f *fixture.Fixture) {
		w := f.Writer(t)
		large := event("large")
		huge := event("huge")
		headers := event("headers")
		large.Payload = `"` + strings.Repeat("x", 1_100_000) + `"`
		huge.Payload = `"` + strings.Repeat("x", 4_200_000) + `"`
		headers.Headers = `{"` + strings.Repeat("k", 40_000) + `":1}`
		r := f.Relay(t).Ready(t)
		commit(t, w, large, huge, headers, event("sound"))
		f.Settled(t)

		got := f.DB.Text(t, "SELECT string_agg(letter_key || ' ' || letter_code || ' ' || octet_length(payload::text), ', ' ORDER BY letter) FROM outbox_dead_letter")
		if want := "large too_large 1100002, huge too_large 4200002"; !strings.HasPrefix(got, want) {
			t.Errorf("held: %s, want %s", got, want)
		}
		r.Stop(t)
	})
}

// If the inserting transaction deletes the row, its dead letter is written from the stream with all
// columns, and can be fixed and retried.
func TestDeletedRowsAreDeadLettered(t *testing.T) {
	for _, delivery := range []string{"at-least-once", "exactly-once"} {
		t.Run(delivery, func(t *testing.T) {
			t.Parallel()
			f := fixture.New(t, fixture.Set("RELAY_MODE", "wal"), fixture.Set("RELAY_DELIVERY", delivery))
			for _, table := range []string{"outbox", "outbox_dead_letter"} {
				f.DB.Exec(t, "ALTER TABLE "+table+` ADD notes text[], ADD "the amount" numeric, ADD scan bytea`)
			}

			r := f.Relay(t).Ready(t)
			for _, row := range []string{"1, 'a', 'not a topic'", "2, 'a', NULL", "3, 'b', NULL", "4, 'a', NULL"} {
				f.DB.Exec(t, `BEGIN; INSERT INTO outbox ("the amount", aggregate_id, topic, aggregate_type, event_type, payload, notes, scan)
					VALUES (`+row+`, 'Order', 'Created', '{"price": 1.10, "big": 9007199254740993}', '{a,NULL,"b c"}', '\x00ff'); `+
					`UPDATE outbox SET payload = '0'; DELETE FROM outbox; COMMIT`)
			}
			awaitDeadLetters(t, f, "a poison", "a behind", "a behind")
			f.Events(t, 1)
			if got, want := f.DB.Text(t,
				`SELECT payload::text || ' ' || notes::text || ' ' || "the amount" || ' ' || scan::text FROM outbox_dead_letter ORDER BY letter LIMIT 1`),
				`{"big": 9007199254740993, "price": 1.10} {a,NULL,"b c"} 1 \x00ff`; got != want {
				t.Errorf("the letter has %s, want %s", got, want)
			}

			f.DB.Exec(t, "UPDATE outbox_dead_letter SET topic = NULL")
			sendRequest(t, f, "retry", "letter_reason = 'poison'")
			awaitDeadLetters(t, f)

			var rows []string // event ids in offset order
			for _, record := range f.Events(t, 4) {
				if string(record.Key) == "a" {
					id, _ := harness.HeaderOf(record, "event_id")
					rows = append(rows, string(id))
				}
			}

			if got, want := strings.Join(rows, " "), f.DB.Text(t, "SELECT string_agg(event_id::text, ' ' ORDER BY id) FROM outbox_dead_letter"); got != want {
				t.Errorf("events %s, want %s", got, want)
			}
			r.Stop(t)
		})
	}
}

// A deleted row that is too large to buffer cannot be dead-lettered, so the relay halts and reports
// its LSN.
func TestARemovedHugeRowHalts(t *testing.T) {
	t.Parallel()
	f := fixture.New(t, fixture.Set("RELAY_MODE", "wal"))
	r := f.Relay(t).Ready(t)
	f.DB.Exec(t, `BEGIN; INSERT INTO outbox (aggregate_id, event_type, aggregate_type, payload) `+
		`VALUES ('a', 'huge', 'Order', to_jsonb(repeat('x', 4200000))); DELETE FROM outbox; COMMIT`)

	err := r.Wait(t)
	for _, want := range []string{"more than the limit", "has deleted the row", "pg_replication_slot_advance('" + f.Slot + "', pg_lsn '0/"} {
		if err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("no %q in: %v", want, err)
		}
	}
}

// Without a dead-letter table, the relay halts and prints the migrate command.
func TestWithoutTheTable(t *testing.T) {
	each(t, func(t *testing.T, f *fixture.Fixture) {
		f.UseRelayRole(t)
		f.DB.Exec(t, "DROP TABLE outbox_dead_letter")
		commit(t, f.Writer(t), event("a"), poison("a"))
		err := f.Relay(t).Wait(t)
		if err == nil || !strings.Contains(err.Error(), "walrelay migrate up") {
			t.Errorf("the relay exited with %v", err)
		}
	})
}

// A dead letter that is discarded during a retry of its key is not published.
func TestDiscardDuringRetry(t *testing.T) {
	each(t, func(t *testing.T, f *fixture.Fixture) {
		w := f.Writer(t)
		r := f.Relay(t).Ready(t)
		commit(t, w, poison("a"), event("a"))
		awaitDeadLetters(t, f, "a poison", "a behind")

		f.DB.Exec(t, `CREATE FUNCTION operator() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN
				UPDATE outbox_dead_letter SET letter_request = 'discard' WHERE letter_done_at IS NULL;
				PERFORM pg_notify('walrelay_' || 'outbox'::regclass::oid::bigint || '_ask', '');
				RETURN NULL;
			END $$;
			CREATE TRIGGER operator AFTER UPDATE ON outbox_dead_letter `+
			`FOR EACH ROW WHEN (old.letter_reason = 'poison' AND old.letter_done_at IS NULL AND new.letter_done_at IS NOT NULL) EXECUTE FUNCTION operator();
			UPDATE outbox_dead_letter SET topic = NULL`)

		sendRequest(t, f, "retry", "letter_reason = 'poison'")
		awaitDeadLetters(t, f)
		r.Await(t, "discarded dead letters")
		r.Stop(t)
		f.Verify(t, without(w.Committed(), 1))
	}, fixture.Set("POLLING_BATCH_ROWS", "1"))
}

// A request is carried out although a published row is locked by the application.
func TestRequestWhileARowIsLocked(t *testing.T) {
	each(t, func(t *testing.T, f *fixture.Fixture) {
		w := f.Writer(t)
		commit(t, w, event("locked"))
		app := f.DB.Connect(t)
		if _, err := app.Exec(t.Context(), "BEGIN; SELECT FROM outbox FOR UPDATE"); err != nil {
			t.Fatal(err)
		}

		r := f.Relay(t).Ready(t)
		commit(t, w, poison("a"))
		awaitDeadLetters(t, f, "a poison")

		sendRequest(t, f, "discard", "true")
		awaitDeadLetters(t, f)
		if _, err := app.Exec(t.Context(), "COMMIT"); err != nil {
			t.Fatal(err)
		}
		f.Settled(t)
		r.Stop(t)
		if v := f.Verify(t, without(w.Committed(), 1)); v.Duplicates > 0 {
			t.Errorf("%d events were published twice", v.Duplicates)
		}
	})
}

// A retry requested while the previous attempt is failing is not lost.
func TestRetryDuringRetry(t *testing.T) {
	each(t, func(t *testing.T, f *fixture.Fixture) {
		w := f.Writer(t)
		r := f.Relay(t).Ready(t)
		commit(t, w, poison("a"), event("a"))
		awaitDeadLetters(t, f, "a poison", "a behind")

		f.DB.Exec(t, `CREATE FUNCTION operator() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN
				new.topic := NULL;
				new.letter_request := 'retry';
				RETURN new;
			END $$;
			CREATE TRIGGER operator BEFORE UPDATE ON outbox_dead_letter FOR EACH ROW WHEN (new.letter_attempts > old.letter_attempts) EXECUTE FUNCTION operator()`)

		sendRequest(t, f, "retry", "letter_reason = 'poison'")
		awaitDeadLetters(t, f)
		f.Settled(t)
		r.Stop(t)
		f.Verify(t, w.Committed())
	})
}
