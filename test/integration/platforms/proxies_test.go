package platforms

import (
	"fmt"
	"strings"
	"testing"

	"github.com/jackc/pgerrcode"
	"github.com/jackc/pgx/v5/pgconn"

	"walrelay/test/harness"
	"walrelay/test/harness/logcheck"
	"walrelay/test/harness/oracle"
	"walrelay/test/integration/fixture"
)

// through makes later relays connect to the database at address.
func through(f *fixture.Fixture, address string) {
	f.Setenv("DATABASE_URL", "postgres://postgres@"+address+"/"+f.DB.Name+"?sslmode=disable")
}

func server(t *testing.T, f *fixture.Fixture) string {
	conn := f.DB.Connect(t)
	return fmt.Sprintf("%s:%d", conn.Config().Host, conn.Config().Port)
}

// Sessions survive a proxy that drops startup parameters and reports false PIDs.
func TestProxyRewritesPIDs(t *testing.T) {
	t.Parallel()
	f := fixture.New(t)
	proxy := harness.NewProxy(t)
	proxy.To(server(t, f))
	proxy.EmulatePooler(harness.Neon)
	through(f, proxy.Addr())
	r := f.Relay(t).Ready(t)
	f.DB.Eventually(fixture.Within(t, fixture.Limit), t, "1", "SELECT count(*) FROM pg_replication_slots WHERE slot_name = '"+f.Slot+"' AND active")

	committed := oracle.Load{Rows: 10, Until: 1000}.Run(t.Context(), t, f.DB, f.Table)
	f.Settled(t)
	r.Stop(t)
	if v := f.Verify(t, committed); v.Duplicates > 0 || r.Reconnects(t) > 0 {
		t.Errorf("%d events were published twice, %d reconnects:\n%s", v.Duplicates, r.Reconnects(t), r.Log())
	}
}

// If a proxy rejects replication connections, auto mode polls and wal mode retries.
func TestProxyRejectsReplication(t *testing.T) {
	t.Parallel()
	logcheck.AllowSQLError(t, pgerrcode.ProtocolViolation) // the proxy's refusal
	for _, mode := range []string{"auto", "wal"} {
		t.Run(mode, func(t *testing.T) {
			t.Parallel()
			f := fixture.New(t, fixture.Set("RELAY_MODE", mode))
			proxy := harness.NewProxy(t)
			proxy.To(server(t, f))
			proxy.EmulatePooler(harness.OldPgBouncer)
			through(f, proxy.Addr())
			r := f.Relay(t)
			r.Await(t, "not replication connections")
			if mode == "wal" {
				proxy.EmulatePooler(harness.Neon)
			}

			committed := oracle.Load{Rows: 1, Until: 10}.Run(t.Context(), t, f.DB, f.Table)
			f.Settled(t)
			r.Stop(t)
			f.Verify(t, committed)
		})
	}
}

// Polling works through PgBouncer in session mode. Transaction mode is rejected without leaking
// session settings to other clients.
func TestPgBouncer(t *testing.T) {
	t.Parallel()
	f := fixture.New(t, fixture.Set("RELAY_MODE", "polling"))
	pooler := harness.PgBouncer(t, server(t, f), "transaction")
	through(f, pooler)
	if err := f.Relay(t).Wait(t); err == nil || !strings.Contains(err.Error(), "transaction mode") || !strings.Contains(err.Error(), "session mode") {
		t.Errorf("in transaction mode the relay exited with %v", err)
	}

	another, err := pgconn.Connect(t.Context(), "postgres://postgres@"+pooler+"/"+f.DB.Name+"?sslmode=disable")
	if err != nil {
		t.Fatal(err)
	}
	defer another.Close(t.Context())
	if got, err := another.Exec(t.Context(), "SHOW statement_timeout").ReadAll(); err != nil || string(got[0].Rows[0][0]) != "0" {
		t.Errorf("other clients have the relay's statement_timeout: %v, %v", got, err)
	}

	through(f, harness.PgBouncer(t, server(t, f), "session"))
	r := f.Relay(t).Ready(t)
	committed := oracle.Load{Rows: 1, Until: 10}.Run(t.Context(), t, f.DB, f.Table)
	f.Settled(t)
	if r.Stop(t); r.Reconnects(t) > 0 {
		t.Errorf("in session mode:\n%s", r.Log())
	}
	f.Verify(t, committed)
}
