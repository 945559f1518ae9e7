package advice

import (
	"fmt"
	"os"
	"testing"

	"walrelay/config"
	"walrelay/postgres/setup"
	"walrelay/test/harness"
)

func TestMain(m *testing.M) { os.Exit(harness.Run(m)) }

// doctor gives this advice for each tenant, so its cost must not grow with the number of tables.
func TestAdviceDoesNotReadTheCatalogOfOtherTables(t *testing.T) {
	const others = 200
	db := harness.Postgres(t).Database(t)
	db.Exec(t, fmt.Sprintf(`CREATE TABLE outbox (id bigserial PRIMARY KEY, event_id uuid, aggregate_type text, aggregate_id text, event_type text,
			payload jsonb, published_at timestamptz);
		DO $$ BEGIN FOR n IN 1..%d LOOP EXECUTE format('CREATE TABLE t%%s (id serial)', n); END LOOP; END $$`, others))

	cfg, _, err := config.Load([]string{"DATABASE_URL=" + db.URL()}, "KAFKA_BROKERS")
	if err != nil {
		t.Fatal(err)
	}
	o, err := setup.Outbox(cfg.Setup())
	if err != nil {
		t.Fatal(err)
	}

	ctx := t.Context()
	conn := db.Connect(t)
	info, err := o.Describe(ctx, conn)
	if err != nil {
		t.Fatal(err)
	}

	// The counters are not reset during a transaction. The planner would prefer to scan so small a catalog.
	if _, err := conn.Exec(ctx, "BEGIN; SET LOCAL enable_seqscan = off"); err != nil {
		t.Fatal(err)
	}
	rowsRead := func(catalog string) (rows int) {
		const sql = "SELECT seq_tup_read + idx_tup_fetch FROM pg_stat_xact_sys_tables WHERE relid = $1::text::regclass"
		if err := conn.QueryRow(ctx, sql, catalog).Scan(&rows); err != nil {
			t.Fatal(err)
		}
		return rows
	}

	advise := func() {
		if _, err := Deletes(ctx, conn, o, info, false); err != nil {
			t.Fatal(err)
		}
		if _, err := Order(ctx, conn, o, info, nil); err != nil {
			t.Fatal(err)
		}
	}

	advise() // fills the backend's caches
	for _, catalog := range []string{"pg_class", "pg_sequence"} {
		before := rowsRead(catalog)
		advise()
		if rows := rowsRead(catalog) - before; rows >= others {
			t.Errorf("%d rows of %s were read", rows, catalog)
		}
	}
}
