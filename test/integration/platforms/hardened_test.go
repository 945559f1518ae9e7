package platforms

import (
	"testing"

	"walrelay/test/integration/fixture"
)

// Some hosts hide the names of their databases, and some companies allow only the algorithms of FIPS 140.
func TestStreamsWithHiddenDatabasesAndOnlyFIPSAlgorithms(t *testing.T) {
	t.Parallel()
	f := fixture.New(t, fixture.Set("RELAY_MODE", "wal"))
	f.DB.Exec(t, "REVOKE SELECT ON pg_database FROM PUBLIC")
	r := fixture.Program(t, fixture.Build(t), append(f.Environ(), "GODEBUG=fips140=only"), "run").Ready(t)
	fixture.Await(t, "the relay streams", func() bool { return r.Status(t).Phase == "streaming" })

	fixture.Commit(t, f.Writer(t), fixture.Order("1"))
	f.Events(t, 1)
	f.Settled(t)
	r.Stop(t)
}
