package upgrades

import (
	"testing"

	"walrelay/test/harness"
	"walrelay/test/harness/oracle"
	"walrelay/test/integration/fixture"
	"walrelay/test/staterow"
)

// each runs the test in the given modes with both delivery guarantees.
func each(t *testing.T, modes []string, test func(t *testing.T, mode, delivery string)) {
	for _, mode := range modes {
		for _, delivery := range []string{"at-least-once", "exactly-once"} {
			t.Run(mode+" "+delivery, func(t *testing.T) {
				t.Parallel()
				test(t, mode, delivery)
			})
		}
	}
}

// The released binary is killed in each phase of the switch from polling to streaming.
func testKilledDuringModeChange(t *testing.T, released program) {
	const waits = "FROM pg_stat_activity WHERE datname = current_database() AND wait_event = 'PgSleep'"
	for phase, next := range map[string]string{"polling": "copying", "copying": "streaming", "streaming": "none"} {
		t.Run(phase, func(t *testing.T) {
			each(t, []string{"auto", "wal"}, func(t *testing.T, mode, delivery string) {
				// The long status interval keeps the relay from confirming an LSN before it is killed.
				f := newTable(t, released, mode, delivery, fixture.Set("REPLICATION_STATUS_INTERVAL", "10s"))
				load := f.StartLoad(t, oracle.Load{Rows: 5, Mixed: true})
				f.DB.Eventually(fixture.Within(t, fixture.Limit), t, "t", "SELECT count(*) > 200 FROM outbox")

				f.DB.Exec(t, `CREATE FUNCTION stand_still() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN PERFORM pg_sleep(60); RETURN new; END $$;
					CREATE TRIGGER stand_still BEFORE INSERT OR UPDATE ON walrelay_state FOR EACH ROW WHEN (new.phase = '`+next+`') EXECUTE FUNCTION stand_still()`)
				r := succession{f: f}
				r.begin(t, released)
				f.DB.Eventually(fixture.Within(t, fixture.Limit), t,
					"t", "SELECT EXISTS (SELECT "+waits+") OR EXISTS (SELECT FROM walrelay_state WHERE phase = 'streaming')")

				r.kill(t)
				f.DB.Exec(t, "SELECT pg_terminate_backend(pid) "+waits)
				f.DB.Exec(t, "DROP TRIGGER stand_still ON walrelay_state")
				if got := f.DB.Text(t, "SELECT phase FROM walrelay_state WHERE shard = "+staterow.Phase); got != phase {
					t.Fatalf("phase is %q, want %q", got, phase)
				}

				for _, next := range released.turns() {
					r.begin(t, next).Ready(t)
					f.More(t, 200)
					if next == current && released == latestRelease {
						r.kill(t)
					}
				}
				r.end(t, load.Stop())
			})
		})
	}
}

// Relays are killed while the application locks rows that are published but not yet marked. The first
// two releases mark a key's newer rows before its locked ones, so their successor republishes only the
// older rows. The test therefore writes new events for each key after an upgrade. From then on, a
// key's last record must be its newest event, even after a crash.
func testLockedRows(t *testing.T, released program) {
	server := harness.Fresh(t, harness.NoSync()) // an open transaction would block slot creation in other tests
	each(t, []string{"wal", "polling"}, func(t *testing.T, mode, delivery string) {
		f := newTable(t, released, mode, delivery, fixture.On(server))
		w := f.Writer(t)
		published := 0
		write := func() {
			for range 5 {
				fixture.Commit(t, w, fixture.Order("a"))
				fixture.Commit(t, w, fixture.Order("a"), fixture.Order("b"), fixture.Order("c"))
			}
			published += 20
		}

		r := succession{f: f}
		r.begin(t, released).Ready(t)
		write()
		f.Settled(t)
		r.runs.Stop(t)

		write()
		application := f.DB.Connect(t)
		if _, err := application.Exec(t.Context(), "BEGIN; SELECT FROM outbox WHERE published_at IS NULL AND id % 2 = 0 FOR UPDATE"); err != nil {
			t.Fatal(err)
		}

		for _, next := range []program{released, current, released.turns()[len(released.turns())-1], current} {
			if next == current {
				write()
			}

			r.begin(t, next).Ready(t)
			f.Events(t, published)
			if next == releases[1] || next == releases[2] || delivery == "exactly-once" {
				f.DB.Eventually(fixture.Within(t, fixture.Limit), t, "10", "SELECT count(*) FROM outbox WHERE published_at IS NULL")
			} else {
				// Once a later row of an unlocked key is marked, the relay has tried to mark the others.
				commit(t, w, "unlocked")
				published++
				f.DB.Eventually(fixture.Within(t, fixture.Limit), t, "0", "SELECT count(*) FROM outbox WHERE published_at IS NULL AND aggregate_id = 'unlocked'")
			}
			r.kill(t)
		}

		r.begin(t, current).Ready(t)
		commit(t, w, "unlocked")
		f.Events(t, published+1)
		if _, err := application.Exec(t.Context(), "COMMIT"); err != nil {
			t.Fatal(err)
		}
		r.end(t, w.Committed())
	})
}
