package tenants

import (
	"fmt"
	"strconv"
	"strings"
	"testing"

	"walrelay/test/integration/fixture"
)

// transactions returns the number that have ended in the database. Each round trip outside a transaction block is one.
func (ts tenants) transactions(t *testing.T) int {
	t.Helper()
	ts.DB.Eventually(fixture.Within(t, fixture.Limit), t, "0", // a backend reports its counts when it exits
		"SELECT count(*) FROM pg_stat_activity WHERE datname = current_database() AND application_name LIKE 'walrelay%'")
	n, _ := strconv.Atoi(ts.DB.Text(t, "SELECT xact_commit + xact_rollback FROM pg_stat_database WHERE datname = current_database()"))
	return n
}

func TestUnchangedTenantsNeedFewRoundTrips(t *testing.T) {
	t.Parallel()
	var schemas []string
	for i := range 12 {
		schemas = append(schemas, fmt.Sprintf("t_%02d", i))
	}
	ts := newFleet(t, schemas...)
	ts.DB.Exec(t, `ALTER TABLE t_01.outbox DROP CONSTRAINT outbox_pkey, DROP CONSTRAINT outbox_event_id_key, ALTER id DROP IDENTITY;
		CREATE INDEX ON t_01.outbox (id)`)

	before := ts.transactions(t)
	all := commandOutput(t, ts.env, "migrate up", 0)
	if each := (ts.transactions(t) - before) / len(schemas); each > 60 {
		t.Errorf("%d round trips for each tenant, want at most 60", each)
	}

	// A single table is migrated without the check.
	alone := commandOutput(t, ts.env, "migrate up --pipeline t_01.outbox", 0)
	fixture.Contains(t, alone, "no unique index or sequence")
	fixture.Contains(t, all, "-- pipeline \"t_01.outbox\"\n"+alone+"-- pipeline \"t_02.outbox\"\n")
}

// These repairs apply although no migration is pending.
func TestTenantsAreStillRepaired(t *testing.T) {
	t.Parallel()
	ts := newFleet(t, "t_enum", "t_headers", "t_history", "t_nohistory", "t_state")
	ts.DB.Exec(t, `CREATE TYPE t_enum.kind AS ENUM ('Order');
		ALTER TABLE t_enum.outbox ALTER aggregate_type TYPE t_enum.kind USING aggregate_type::t_enum.kind;
		ALTER TABLE t_enum.outbox_dead_letter ALTER aggregate_type TYPE t_enum.kind USING aggregate_type::t_enum.kind;
		ALTER TABLE t_headers.outbox DROP CONSTRAINT outbox_headers_check, ADD CONSTRAINT outbox_headers_check CHECK (jsonb_typeof(headers) = 'object');
		ALTER TABLE t_history.walrelay_migrations ALTER applied_at DROP DEFAULT;
		DROP TABLE t_nohistory.walrelay_migrations;
		ALTER TABLE t_state.walrelay_state DROP CONSTRAINT walrelay_state_pkey`)

	run(t, ts.env, "migrate up", 0, "now stores enums as text", "now accepts null and [] as headers", "repairs the table")
	repaired := ts.DB.Text(t, `SELECT to_regclass('t_nohistory.walrelay_migrations') IS NOT NULL AND atthasdef
		FROM pg_attribute WHERE attrelid = 't_history.walrelay_migrations'::regclass AND attname = 'applied_at'`)
	if repaired != "t" {
		t.Error("walrelay_migrations was not created or repaired")
	}

	output := commandOutput(t, ts.env, "migrate up --notify", 0)
	if n := strings.Count(output, "applied now"); n != 5 {
		t.Errorf("%d triggers were created for 5 tenants:\n%s", n, output)
	}
}
