package platforms

import (
	"errors"
	"fmt"
	"log/slog"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/jackc/pgx/v5/pgconn"

	"walrelay/internal/localdev"
	"walrelay/postgres"
	"walrelay/test/harness"
	"walrelay/test/integration/fixture"
)

// overridden lists the settings that the relay sets in its sessions, each with a harmful default. The
// values in effect are given for an SQL connection and a replication connection; "" is not checked.
var overridden = []struct{ name, harmful, sql, replication string }{
	{"DateStyle", "German, DMY", "ISO, YMD", "ISO, YMD"},
	{"IntervalStyle", "sql_standard", "postgres", "postgres"},
	{"TimeZone", "Asia/Kolkata", "UTC", "UTC"},
	{"client_encoding", "LATIN1", "UTF8", "UTF8"},
	{"extra_float_digits", "-15", "1", "1"},
	{"bytea_output", "escape", "hex", "hex"},
	{"standard_conforming_strings", "off", "on", "on"},
	{"array_nulls", "off", "on", "on"},
	{"transform_null_equals", "on", "off", "off"},
	{"xmloption", "document", "content", "content"},
	{"search_path", "public", "pg_catalog, pg_temp", "pg_catalog, pg_temp"},
	{"row_security", "off", "on", "on"},
	{"default_transaction_isolation", "serializable", "read committed", "read committed"},
	{"synchronous_commit", "remote_apply", "local", "local"},
	{"statement_timeout", "1h", "30s", "0"},
	{"lock_timeout", "1ms", "2s", "0"},
	{"transaction_timeout", "1min", "0", "0"},
	{"idle_in_transaction_session_timeout", "1s", "0", "0"},
	{"idle_session_timeout", "1min", "0", "0"},
	{"exit_on_error", "on", "off", "off"},
	{"client_min_messages", "error", "notice", "notice"},
	{"wal_sender_timeout", "1s", "", "15s"},
	{"tcp_user_timeout", "1000", "", "0"},
	{"jit", "on", "off", ""},
}

// notOverridden gives the treatment of the other settings.
var notOverridden = map[string]string{
	"doctor reports it": `wal_level max_replication_slots max_wal_senders max_slot_wal_keep_size output_plugin_libraries synchronous_standby_names
		synchronized_standby_slots idle_replication_slot_timeout`,
	"the relay waits while it is on": `default_transaction_read_only`,
	"follows a default_ setting, or applies only to serializable transactions": `transaction_isolation transaction_read_only transaction_deferrable
		default_transaction_deferrable`,
	"the application's triggers, defaults and OUTBOX_PENDING may depend on it": `session_replication_role restrict_nonsystem_relation_kind
		default_text_search_config timezone_abbreviations lc_monetary lc_numeric lc_time`,
	"changes only text that the server generates and parses, or messages": `quote_all_identifiers lc_messages escape_string_warning`,
	"used if it is enabled":          `track_commit_timestamp`,
	"concerns only a dead client":    `client_connection_check_interval`,
	"set unless the user has set it": `tcp_keepalives_count tcp_keepalives_idle tcp_keepalives_interval`,
	"concerns only speed and storage": `default_table_access_method default_tablespace default_toast_compression temp_tablespaces wal_keep_size
		synchronize_seqscans logical_decoding_work_mem vacuum_defer_cleanup_age vacuum_failsafe_age vacuum_freeze_min_age vacuum_freeze_table_age
		vacuum_multixact_failsafe_age vacuum_multixact_freeze_min_age vacuum_multixact_freeze_table_age`,
	"concerns a feature that the relay does not use": `allow_alter_system backslash_quote check_function_bodies createrole_self_grant event_triggers
		gin_pending_list_limit icu_validation_level lo_compat_privileges max_repack_replication_slots xmlbinary`,
	"ends the stream sooner at a server shutdown, as the relay does itself": `wal_sender_shutdown_timeout`,
	"concerns crash recovery": `data_sync_retry recovery_init_sync_method restart_after_crash`,
}

// Every setting in the categories that affect a session, a slot or a walsender has been reviewed, so a
// new PostgreSQL release with another one fails this test.
func TestEverySettingIsReviewed(t *testing.T) {
	t.Parallel()
	var reviewed []string
	for _, s := range overridden {
		reviewed = append(reviewed, s.name)
	}

	for _, names := range notOverridden {
		reviewed = append(reviewed, strings.Fields(names)...)
	}

	harness.EachVersion(t, func(t *testing.T, s *harness.Server) {
		names := strings.Fields(s.Database(t).Text(t, `SELECT string_agg(name, ' ') FROM pg_settings
			WHERE category ~ 'Statement Behavior|Locale and Formatting|TCP Settings|Sending Servers|Primary Server|Compatibility|Error Handling'`))
		if !slices.Contains(names, "wal_sender_timeout") || !slices.Contains(names, "statement_timeout") {
			t.Fatalf("the categories have changed: %v", names)
		}

		for _, name := range names {
			if !slices.Contains(reviewed, name) {
				t.Errorf("%s has not been reviewed", name)
			}
		}
	})
}

// configurable is false for a setting that the server's version accepts with only one value.
func configurable(s *harness.Server, name string) bool {
	return name != "standard_conforming_strings" || s.Major < 19
}

func TestHarmfulDefaultsAreOverridden(t *testing.T) {
	t.Parallel()
	harness.EachVersion(t, func(t *testing.T, s *harness.Server) {
		db := s.Database(t)
		ctx := fixture.Within(t, fixture.Limit)
		known := strings.Fields(db.Text(t, "SELECT string_agg(name, ' ') FROM pg_settings"))
		var alter string
		for _, o := range overridden {
			if slices.Contains(known, o.name) && configurable(s, o.name) {
				alter += fmt.Sprintf("ALTER DATABASE %s SET %s = '%s';", db.Name, o.name, o.harmful)
			}
		}

		db.Exec(t, alter)
		cfg, err := postgres.ParseDatabase(db.URL(), nil)
		if err != nil {
			t.Fatal(err)
		}

		sql, err := postgres.Connect(ctx, cfg, 0)
		if err != nil {
			t.Fatal(err)
		}
		defer postgres.Close(sql.PgConn())

		replication, err := postgres.ConnectReplication(ctx, cfg, 15*time.Second, slog.New(slog.DiscardHandler))
		if err != nil {
			t.Fatal(err)
		}
		defer postgres.Close(replication)

		for _, o := range overridden {
			for conn, want := range map[*pgconn.PgConn]string{sql.PgConn(): o.sql, replication: o.replication} {
				if want == "" || !slices.Contains(known, o.name) {
					continue
				}
				if rows, err := postgres.QuerySimple(ctx, conn, "SHOW "+o.name); err != nil || rows[0][0] != want {
					t.Errorf("%s is %q (%v), want %q", o.name, rows, err, want)
				}
			}
		}
	})
}

// With the system's TCP keepalive, a backend would outlive a network cut by more than two hours.
func TestServerProbesEveryConnection(t *testing.T) {
	t.Parallel()
	f := fixture.New(t)
	ctx := fixture.Within(t, fixture.Limit)
	check := func(url, want string) {
		t.Helper()
		cfg, err := postgres.ParseDatabase(url, nil)
		if err != nil {
			t.Fatal(err)
		}

		sql, sqlErr := postgres.Connect(ctx, cfg, 0)
		command, commandErr := postgres.ConnectURL(ctx, url)
		replication, replicationErr := postgres.ConnectReplication(ctx, cfg, 15*time.Second, slog.New(slog.DiscardHandler))
		if err := errors.Join(sqlErr, commandErr, replicationErr); err != nil {
			t.Fatal(err)
		}

		for kind, conn := range map[string]*pgconn.PgConn{"SQL": sql.PgConn(), "command": command.PgConn(), "replication": replication} {
			rows, err := postgres.QuerySimple(ctx, conn,
				"SELECT current_setting('tcp_keepalives_idle'), current_setting('tcp_keepalives_interval'), current_setting('tcp_keepalives_count')")
			if got := strings.Join(slices.Concat(rows...), " "); err != nil || got != want {
				t.Errorf("the %s connection has %q (%v), want %q", kind, got, err, want)
			}
			postgres.Close(conn)
		}
	}
	check(f.DB.URL(), "30 10 3")

	f.DB.Exec(t, "ALTER DATABASE "+f.DB.Name+" SET tcp_keepalives_idle = 600")
	check(f.DB.URL(), "600 10 3")
	check(f.DB.URL()+"&TCP_keepalives_interval=20&options=-c%20tcp_keepalives_count%3D5", "600 20 5")
}

// A walsender may decode a transaction for longer than the database's transaction_timeout. A lock on a
// catalog that pgoutput reads delays it as a large transaction would.
func TestTransactionTimeout(t *testing.T) {
	t.Parallel()
	f := fixture.New(t, fixture.On(harness.Fresh(t, harness.Major(18), harness.NoSync()))) // the lock would delay other tests' slots
	w := f.Writer(t)
	locker := f.DB.Connect(t)
	run := func(sql string) {
		t.Helper()
		if _, err := locker.Exec(t.Context(), sql); err != nil {
			t.Fatal(err)
		}
	}

	run("ALTER DATABASE " + f.DB.Name + " SET transaction_timeout = '3s'")
	b := f.Binary(t).Ready(t)
	run("BEGIN; LOCK pg_publication_rel")
	fixture.Commit(t, w, fixture.Order("1"))
	f.DB.Eventually(fixture.Within(t, fixture.Limit), t, "1", `SELECT count(*) FROM pg_locks JOIN pg_replication_slots ON active_pid = pid
		WHERE slot_name = '`+f.Slot+`' AND waitstart < now() - interval '4s'`)

	run("COMMIT")
	f.Events(t, 1)
	b.Stop(t)
}

func TestOutputPluginIsNotAllowed(t *testing.T) {
	t.Parallel()
	f := fixture.New(t, fixture.On(harness.Postgres(t, harness.Major(18))))
	f.DB.Exec(t, "ALTER DATABASE "+f.DB.Name+" SET output_plugin_libraries = 'test_decoding'")
	expectFinding(t, f, "plugin", "fail", "output_plugin_libraries")
	if err := f.Relay(t).Wait(t); err == nil || !strings.Contains(err.Error(), "add it to output_plugin_libraries") {
		t.Errorf("the relay exited with %v", err)
	}
}

// The fix that doctor prints makes an existing slot a failover slot, which a real standby then synchronizes.
func TestExistingSlotIsNoFailoverSlot(t *testing.T) {
	t.Parallel()
	p := newPair(t, 17, map[string]string{"synchronized_standby_slots": "standby"}, map[string]string{"sync_replication_slots": "on"})
	p.DB.Exec(t, "SELECT pg_create_logical_replication_slot('"+p.Slot+"', 'pgoutput')")
	command := `ALTER_REPLICATION_SLOT "` + p.Slot + `" (FAILOVER true)`
	if got := expectFinding(t, p.Fixture, "failover", "warn", "not a failover slot"); len(got.Fix) == 0 || !strings.Contains(got.Fix[0].Text, command) {
		t.Fatalf("doctor advises %+v", got.Fix)
	}

	conn, err := pgconn.Connect(t.Context(), p.DB.URL()+"&replication=database")
	if err != nil {
		t.Fatal(err)
	}
	defer postgres.Close(conn)
	if _, err := postgres.QuerySimple(t.Context(), conn, command); err != nil {
		t.Fatal(err)
	}

	r := p.Relay(t).Ready(t)
	p.awaitSlot(t)
	expectFinding(t, p.Fixture, "failover", "ok", "waits for standby")
	r.Stop(t)
	p.Setenv("REPLICATION_FAILOVER", "false")
	expectFinding(t, p.Fixture, "failover", "warn", "applies only to a new slot")
}

// PostgreSQL withholds events while a standby in synchronized_standby_slots is down.
func TestSynchronizedStandbyIsDown(t *testing.T) {
	t.Parallel()
	p := newPair(t, 18, map[string]string{"synchronized_standby_slots": "standby"}, map[string]string{"sync_replication_slots": "on"})
	p.DB.Exec(t, "ALTER SYSTEM RESET synchronous_standby_names")
	p.DB.Exec(t, "SELECT pg_reload_conf()")
	r := p.Relay(t).Ready(t)
	if err := p.standby.Control().Stop(t.Context(), localdev.Fast); err != nil {
		t.Fatal(err)
	}

	fixture.Commit(t, p.Writer(t), fixture.Order("1"))
	r.Await(t, "synchronized_standby_slots")
	expectFinding(t, p.Fixture, "failover", "fail", "no standby is connected to slot standby")
	expectOutput(t, p.Fixture, "slot drop standby", "EVERY FAILOVER SLOT STOPS")
	r.Stop(t)
	p.DB.Eventually(fixture.Within(t, fixture.Limit), t, "0", "SELECT count(*) FROM pg_replication_slots WHERE active")
	expectOutput(t, p.Fixture, "slot advance --yes", "cannot be advanced: no standby is connected")
	if err := p.standby.Control().Start(t.Context()); err != nil {
		t.Fatal(err)
	}

	r = p.Relay(t)
	p.Events(t, 1)
	r.Stop(t)
}

func TestIdleSlotTimeoutIsReported(t *testing.T) {
	t.Parallel()
	const want = "for 1h (idle_replication_slot_timeout)"
	f := fixture.New(t, fixture.On(harness.Fresh(t, harness.Major(18), harness.NoSync(), harness.Setting("idle_replication_slot_timeout", "1h"))))
	expectFinding(t, f, "idle slot", "warn", want)
	expectOutput(t, f, "slot create --yes", want)
	expectOutput(t, f, "pause", want)
}
