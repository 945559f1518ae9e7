package platforms

import (
	"log/slog"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"

	"walrelay/internal/localdev"
	"walrelay/migrations"
	"walrelay/postgres"
	"walrelay/test/harness"
	"walrelay/test/harness/oracle"
	"walrelay/test/integration/fixture"
)

// The role that "walrelay migrate role" prints is enough for everything that the relay does, the
// creation of its slot included.
func TestLeastPrivilege(t *testing.T) {
	t.Parallel()
	harness.EachVersion(t, func(t *testing.T, s *harness.Server) {
		for _, after := range []string{"mark", "delete", "keep"} {
			f := fixture.New(t, fixture.On(s), fixture.Set("RELAY_AFTER_PUBLISH", after))
			role := f.Slot + " relay"
			cfg := f.Config(t)
			sql, err := migrations.Role(migrations.Options{Table: f.Table, Columns: cfg.Outbox.Columns, Publication: cfg.Replication.Publication}, role, after)
			if err != nil {
				t.Fatal(err)
			}

			f.DB.Exec(t, sql)
			t.Cleanup(func() { f.DB.DropRole(t, role) })
			f.Setenv("DATABASE_URL", strings.Replace(f.DB.URL(), "postgres@", strings.ReplaceAll(role, " ", "%20")+"@", 1))
			r := f.Relay(t).Ready(t)
			committed := oracle.Load{Rows: 2, Until: 50}.Run(t.Context(), t, f.DB, f.Table)
			f.Events(t, len(committed))
			r.Stop(t)
			if v := f.Verify(t, committed); v.Duplicates > 0 || r.Reconnects(t) > 0 {
				t.Errorf("%s: %d events were published twice, %d reconnects", after, v.Duplicates, r.Reconnects(t))
			}

			want := map[string]string{"mark": "0", "delete": "0", "keep": "50"}[after]
			if got := f.DB.Text(t, "SELECT count(*) FROM outbox WHERE published_at IS NULL"); got != want {
				t.Errorf("%s: %s rows are not marked, want %s", after, got, want)
			}
		}
	})
}

// Streaming over TLS works when messages span TLS records and read deadlines expire within them.
func TestTLS(t *testing.T) {
	t.Parallel()
	server, authority := secured(t)
	f := fixture.New(t, fixture.On(server), fixture.Set("REPLICATION_STATUS_INTERVAL", "10ms"))
	f.DB.Exec(t, "CREATE ROLE relay LOGIN REPLICATION PASSWORD 'päss w@rd'; GRANT SELECT, UPDATE ON outbox TO relay")
	f.Setenv("DATABASE_URL", strings.Replace(strings.Replace(f.DB.URL(), "postgres@", "relay:p%C3%A4ss%20w%40rd@", 1),
		"sslmode=disable", "sslmode=verify-full&sslrootcert="+authority.File, 1))
	r := f.Relay(t).Ready(t)
	committed := oracle.Load{Rows: 10, PayloadSize: 20000, Until: 2000}.Run(t.Context(), t, f.DB, f.Table)
	f.DB.Eventually(fixture.Within(t, fixture.Limit), t, "2", "SELECT count(*) FROM pg_stat_ssl JOIN pg_stat_activity USING (pid) WHERE ssl AND usename = 'relay'")
	f.Settled(t)
	r.Stop(t)
	if v := f.Verify(t, committed); v.Duplicates > 0 || r.Reconnects(t) > 0 {
		t.Errorf("%d events were published twice, %d reconnects", v.Duplicates, r.Reconnects(t))
	}
}

// secured starts a server that requires TLS with a password, or with a client certificate for role
// "bycert". Role postgres is trusted.
func secured(t *testing.T) (*harness.Server, *harness.Authority) {
	t.Helper()
	server := harness.Fresh(t)
	control := server.Control()
	dir := control.Dir()
	authority := certificate(t, dir)
	hba := "local all all trust\nhost all postgres 127.0.0.1/32 trust\nhostssl all bycert 127.0.0.1/32 cert\nhostssl all all 127.0.0.1/32 scram-sha-256\n"
	if err := os.WriteFile(filepath.Join(dir, "hba.conf"), []byte(hba), 0o644); err != nil {
		t.Fatal(err)
	}

	control.Configure(map[string]string{"ssl": "on", "ssl_cert_file": filepath.Join(dir, "server.crt"), "ssl_key_file": filepath.Join(dir, "server.key"),
		"ssl_ca_file": filepath.Join(dir, "ca.crt"), "hba_file": filepath.Join(dir, "hba.conf")})
	if err := control.Restart(t.Context(), localdev.Fast); err != nil {
		t.Fatal(err)
	}
	return server, authority
}

// certificate writes a server certificate for 127.0.0.1 to dir and returns its CA, which also
// verifies clients.
func certificate(t *testing.T, dir string) *harness.Authority {
	t.Helper()
	authority := harness.NewAuthority(t, "walrelay test")
	issued := authority.Issue(t, "postgres", time.Now().Add(time.Hour), "127.0.0.1")
	owner, err := os.Stat(filepath.Join(dir, "data"))
	if err != nil {
		t.Fatal(err)
	}

	for name, from := range map[string]string{"server.crt": issued.CertFile, "server.key": issued.KeyFile, "ca.crt": authority.File} {
		content, err := os.ReadFile(from)
		if err != nil {
			t.Fatal(err)
		}

		path := filepath.Join(dir, name)
		if err := os.WriteFile(path, content, 0o600); err != nil {
			t.Fatal(err)
		}
		if err := os.Chown(path, int(owner.Sys().(*syscall.Stat_t).Uid), -1); err != nil { // the server may run as another user
			t.Fatal(err)
		}
	}
	return authority
}

// The relay retries until a rotated password reaches its file.
func TestPasswordIsRenewed(t *testing.T) {
	t.Parallel()
	server, _ := secured(t)
	for name, set := range map[string]func(f *fixture.Fixture, path, password string) string{
		"DATABASE_URL_FILE": func(f *fixture.Fixture, path, password string) string {
			f.Setenv("DATABASE_URL", "")
			f.Setenv("DATABASE_URL_FILE", path)
			return strings.NewReplacer("postgres@", "renewed:"+password+"@", "disable", "require").Replace(f.DB.URL())
		},
		"passfile": func(f *fixture.Fixture, path, password string) string {
			f.Setenv("DATABASE_URL", strings.NewReplacer("postgres@", "renewed@", "disable", "require").Replace(f.DB.URL())+"&passfile="+path)
			return "*:*:*:renewed:" + password
		},
	} {
		t.Run(name, func(t *testing.T) {
			f := fixture.New(t, fixture.On(server))
			path := filepath.Join(t.TempDir(), "secret")
			renew := func(password string) {
				f.DB.Exec(t, "DO $$ BEGIN CREATE ROLE renewed SUPERUSER LOGIN; EXCEPTION WHEN duplicate_object THEN END $$; ALTER ROLE renewed PASSWORD '"+password+"'")
				if err := os.WriteFile(path, []byte(set(f, path, password)+"\n"), 0o600); err != nil {
					t.Fatal(err)
				}
			}

			renew("first")
			r := f.Relay(t).Ready(t)
			f.DB.Exec(t, "ALTER ROLE renewed PASSWORD 'second'")
			f.DB.Exec(t, "SELECT pg_terminate_backend(pid) FROM pg_stat_activity WHERE usename = 'renewed'")
			r.Await(t, "rejected authentication")
			fixture.Await(t, "more sessions have failed than count as no progress", func() bool { return r.Reconnects(t) >= 5 })

			renew("second")
			f.DB.Exec(t, "INSERT INTO outbox (aggregate_type, aggregate_id, event_type, payload) VALUES ('Order', '1', 'created', '{}')")
			f.Events(t, 1)
			f.Settled(t)
			r.Stop(t)
		})
	}
}

// A rotation between a session's two connections must not look like a ban on replication, which
// would make the relay poll or exit.
func TestOutdatedPasswordOfReplicationConnection(t *testing.T) {
	t.Parallel()
	server, _ := secured(t)
	db, err := postgres.ParseDatabase(strings.NewReplacer("postgres@", "relay:outdated@", "disable", "require").Replace(server.URL("postgres")), nil)
	if err != nil {
		t.Fatal(err)
	}
	if _, err := postgres.ConnectReplication(t.Context(), db, time.Minute, slog.New(slog.DiscardHandler)); !postgres.IsAuthenticationFailure(err) {
		t.Errorf("got %v, want an authentication failure", err)
	}
}
