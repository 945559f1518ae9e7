package tables

import (
	"slices"
	"testing"

	"walrelay/test/integration/fixture"
)

func TestUnneededFullReplicaIdentityIsReported(t *testing.T) {
	t.Parallel()
	const partition = `DO $$ BEGIN EXECUTE (SELECT format('ALTER TABLE %s REPLICA IDENTITY FULL', min(inhrelid)::regclass)
		FROM pg_inherits WHERE inhparent = 'outbox'::regclass); END $$`

	for _, partitioned := range []bool{false, true} {
		var opts []fixture.Option
		full := "ALTER TABLE outbox REPLICA IDENTITY FULL"
		if partitioned {
			opts = append(opts, fixture.Partitioned())
			full = partition
		}
		f := fixture.New(t, opts...)
		reported := func(when string, want bool) (finding fixture.Finding) {
			t.Helper()
			findings := f.Doctor(t)
			at := slices.IndexFunc(findings, func(x fixture.Finding) bool { return x.Check == "identity" })
			if (at >= 0) != want {
				t.Fatalf("partitioned %v, %s: got %v", partitioned, when, findings)
			}
			return findings[max(at, 0)]
		}

		f.DB.Exec(t, full)
		if !partitioned {
			fixture.Contains(t, f.Walrelay(t, 0, "migrate", "mark"), "REPLICA IDENTITY FULL", "ALTER TABLE public.outbox REPLICA IDENTITY DEFAULT")
		}
		f.UseRelayRole(t)
		fix := reported("with the full identity", true).Fix

		f.DB.Exec(t, "CREATE PUBLICATION other FOR TABLE outbox WITH (publish = 'delete')")
		reported("with a publication of deletes", false)
		f.DB.Exec(t, "DROP PUBLICATION other; "+fix[len(fix)-1].Text)
		reported("after the fix", false)
		if partitioned {
			continue
		}

		f.DB.Exec(t, full)
		f.Setenv("RELAY_AFTER_PUBLISH", "keep")
		reported("with keep", false)
		f.Setenv("RELAY_AFTER_PUBLISH", "mark")
		f.DB.Exec(t, "ALTER TABLE outbox DROP CONSTRAINT outbox_pkey; CREATE UNIQUE INDEX ON outbox (id)")
		reported("without a primary key", false)
	}
}
