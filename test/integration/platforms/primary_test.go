package platforms

import (
	"fmt"
	"os"
	"strings"
	"testing"
	"time"

	"walrelay/internal/localdev"
	"walrelay/postgres"
	"walrelay/test/harness"
	"walrelay/test/integration/fixture"
)

const insertOrder = "INSERT INTO %s (aggregate_type, aggregate_id, event_type) VALUES ('Order', '1', 'created')"

func addressOf(s *harness.Server) string { return fmt.Sprint("127.0.0.1:", s.Control().Port()) }

// The proxy stands for a host name that moves. The old server stays writable and keeps its connections.
func TestRelayFollowsTheName(t *testing.T) {
	t.Parallel()
	blue := harness.Fresh(t, harness.NoSync())
	green := harness.Fresh(t, harness.NoSync())
	name := harness.NewProxy(t)
	name.To(addressOf(blue))

	var all []*fixture.Fixture
	for _, settings := range [][]string{
		{"RELAY_MODE=wal"},
		{"RELAY_MODE=polling"},
		{"RELAY_MODE=auto", "OUTBOX_TABLES=t_*.outbox", "REPLICATION_SLOT_BUDGET=0", "REPLICATION_SLOT=", "REPLICATION_PUBLICATION="},
	} {
		f := fixture.New(t, fixture.On(blue), fixture.Bare())
		(&harness.Database{Server: green, Name: "postgres"}).Exec(t, "CREATE DATABASE "+f.DB.Name)
		environ := func(address string) []string {
			return append(append(f.Environ(), settings...), "DATABASE_URL=postgres://postgres@"+address+"/"+f.DB.Name+"?sslmode=require")
		}
		if len(settings) == 1 {
			settings = append(settings, "OUTBOX_TABLE=t_1.outbox")
		}

		for _, s := range []*harness.Server{blue, green} {
			(&harness.Database{Server: s, Name: f.DB.Name}).Exec(t, "CREATE SCHEMA t_1")
			if code := fixture.Command(t, environ(addressOf(s)), "migrate", "up").Code(t); code != 0 {
				t.Fatalf("migrate up: exit code %d", code)
			}
		}

		for range 2 { // a leader and a standby
			fixture.Command(t, environ(name.Addr()), "run").Ready(t)
		}
		f.DB.Exec(t, fmt.Sprintf(insertOrder, "t_1.outbox"))
		f.Events(t, 1)
		all = append(all, f)
	}
	old := &harness.Database{Server: blue, Name: "postgres"}
	old.Eventually(fixture.Within(t, fixture.Limit), t, "2", "SELECT count(DISTINCT database) FROM pg_replication_slots WHERE active")

	name.To(addressOf(green))
	for _, f := range all {
		(&harness.Database{Server: green, Name: f.DB.Name}).Exec(t, fmt.Sprintf(insertOrder, "t_1.outbox"))
	}
	old.Eventually(fixture.Within(t, 2*fixture.Limit), t, "0", "SELECT count(*) FROM pg_stat_activity WHERE application_name = 'walrelay'")
	for _, f := range all {
		f.Events(t, 2)
	}
}

func TestReadOnlyDatabaseIsNotOverridden(t *testing.T) {
	t.Parallel()
	f := fixture.New(t)
	admin := &harness.Database{Server: f.DB.Server, Name: "postgres"}
	f.UseRelayRole(t)
	f.DB.Exec(t, fmt.Sprintf(insertOrder, "outbox"))
	admin.Exec(t, "ALTER DATABASE "+f.DB.Name+" SET default_transaction_read_only = on")
	defer admin.Exec(t, "ALTER DATABASE "+f.DB.Name+" RESET default_transaction_read_only")

	// With sslmode=prefer, pgx tries again without TLS, and pg_hba.conf rejects that attempt.
	url := strings.Replace(harness.SecureURL(f.DB.URL(), f.Role()), "sslmode=require", "sslmode=prefer", 1)
	f.Setenv("DATABASE_URL", url)
	expectFinding(t, f, "primary", "fail", "default_transaction_read_only")

	for parameter, connects := range map[string]bool{
		"&target_session_attrs=read-write":                                   false,
		"&target_session_attrs=read-only":                                    true,
		"&target_session_attrs=read-write&default_transaction_read_only=off": true,
	} {
		cfg, err := postgres.ParseDatabase(url+parameter, nil)
		if err != nil {
			t.Fatal(err)
		}

		conn, err := postgres.Connect(t.Context(), cfg, 0)
		if err == nil {
			postgres.Close(conn.PgConn())
		}
		if connects != (err == nil) || postgres.IsAuthenticationFailure(err) {
			t.Errorf("%s: got error %v", parameter, err)
		}
	}

	f.Setenv("DATABASE_URL", url+"&default_transaction_read_only=off")
	r := f.Relay(t).Ready(t)
	f.Events(t, 1)
	r.Stop(t)

	f.Setenv("DATABASE_URL", url)
	r = f.Relay(t)
	r.Await(t, "does not accept writes")
	admin.Exec(t, "ALTER ROLE "+f.Role()+" SET default_transaction_read_only = off")
	r.Ready(t).Stop(t)
}

// The CA, the server's certificate and the client's certificate are all replaced. The relay's files are updated last.
func TestRenewedCertificatesAreRead(t *testing.T) {
	t.Parallel()
	server, authority := secured(t)
	f := fixture.New(t, fixture.On(server))
	f.DB.Exec(t, "CREATE ROLE bycert LOGIN SUPERUSER")
	dir := t.TempDir()
	install := func(a *harness.Authority) {
		client := a.Issue(t, "bycert", time.Now().Add(time.Hour))
		for name, from := range map[string]string{"/ca": a.File, "/client": client.Both} {
			if err := os.Rename(from, dir+name); err != nil {
				t.Fatal(err)
			}
		}
	}

	install(authority)
	var relays []*fixture.Relay
	for _, mode := range []string{"verify-full", "verify-ca"} {
		f.Setenv("DATABASE_URL", fmt.Sprintf("postgres://bycert@%s/%s?sslmode=%s&sslrootcert=%[4]s/ca&sslcert=%[4]s/client&sslkey=%[4]s/client",
			addressOf(server), f.DB.Name, mode, dir))
		relays = append(relays, f.Relay(t).Ready(t))
	}

	authority = certificate(t, server.Control().Dir())
	if err := server.Control().Restart(t.Context(), localdev.Fast); err != nil {
		t.Fatal(err)
	}

	for _, r := range relays {
		r.Await(t, "cannot be trusted")
	}

	install(authority)
	f.DB.Exec(t, fmt.Sprintf(insertOrder, "outbox"))
	f.Events(t, 1)
	for _, r := range relays {
		r.Ready(t).Stop(t)
	}
}
