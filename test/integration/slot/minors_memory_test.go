package slot

import (
	"fmt"
	"os/exec"
	"testing"

	"github.com/jackc/pgx/v5"

	"walrelay/test/harness"
	"walrelay/test/harness/logcheck"
	"walrelay/test/integration/fixture"
)

// withLittleMemory returns a server whose processes get an error if they need too much memory.
func withLittleMemory(t *testing.T) *harness.Server {
	t.Helper()
	server := minorRelease(t, "16.9", harness.Setting("shared_buffers", "16MB"))
	if _, err := exec.LookPath("prlimit"); err != nil {
		harness.Skip(t, t.Name(), "prlimit is not on the PATH")
	}

	// The server runs the program, because it may belong to another user. Its new processes inherit the limit.
	server.Database(t).Exec(t, fmt.Sprintf("COPY (SELECT WHERE false) TO PROGRAM 'prlimit --pid %d --as=%d'", server.Control().Pid(), 400<<20))
	return server
}

// overlapTemporaryTables writes WAL whose decoding needs exponential memory on the releases of May 2025.
func overlapTemporaryTables(t *testing.T, f *fixture.Fixture) {
	t.Helper()
	const begin = "BEGIN; CREATE TEMPORARY TABLE t (id int) ON COMMIT DROP"
	var clients []*pgx.Conn
	for range 4 {
		conn := f.DB.Connect(t)
		mustExec(t, conn, begin)
		clients = append(clients, conn)
	}

	for i := range 60 {
		mustExec(t, clients[i%len(clients)], "COMMIT; "+begin)
	}
	for _, conn := range clients {
		mustExec(t, conn, "COMMIT")
	}
}

func TestStreamOutOfMemoryFallsBackToPolling(t *testing.T) {
	f := auto(t, fixture.On(withLittleMemory(t)), fixture.Set("REPLICATION_RETRY_INTERVAL", "10m"))
	r := streaming(t, f)
	overlapTemporaryTables(t, f)
	f.DB.Exec(t, insert(1))

	awaitMode(t, r, "polling")
	expect(t, f, "1")
	expectUpgradeAdvice(t, r)
}

func TestStreamOutOfMemoryIsRetriedWithoutPolling(t *testing.T) {
	f := keeping(t, withLittleMemory(t))
	r := streaming(t, f)
	overlapTemporaryTables(t, f)

	fixture.Await(t, "the relay has retried after the advice", func() bool { return r.Reconnects(t) > 3 })
	expectUpgradeAdvice(t, r)
}

func expectUpgradeAdvice(t *testing.T, r *fixture.Relay) {
	t.Helper()
	fixture.Contains(t, r.Log(), "out of memory", "upgrade to PostgreSQL 16.")
	logcheck.Absent(t, r.Log(), "slot drop")
}
