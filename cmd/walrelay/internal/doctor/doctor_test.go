package doctor

import (
	"crypto/tls"
	"fmt"
	"net"
	"slices"
	"strings"
	"testing"
	"time"

	"walrelay/checkpoint"
	"walrelay/postgres"
	"walrelay/relay"
)

func TestOnlyBugsThatNeedAnUpgradeAreWarnings(t *testing.T) {
	for name, c := range map[string]struct {
		version                int
		settings               func(*database)
		losing, harmful, notes int
	}{
		"default settings":   {version: 150007, harmful: 1, notes: 1},
		"exhausted memory":   {version: 160009, harmful: 2, notes: 1},
		"keep":               {version: 150007, settings: func(d *database) { d.outbox.AfterPublish = checkpoint.Keep }, losing: 3, harmful: 1, notes: 1},
		"no scan":            {version: 150019, settings: func(d *database) { d.cfg.Relay.SweepInterval = 0 }, losing: 1, harmful: 1},
		"logical messages":   {version: 150007, settings: func(d *database) { d.cfg.Replication.MessagePrefix = "p" }, losing: 4, harmful: 1, notes: 1},
		"polling":            {version: 150007, settings: func(d *database) { d.cfg.Relay.Mode = relay.Polling }},
		"the latest release": {version: 150020},
	} {
		t.Run(name, func(t *testing.T) {
			var report strings.Builder
			d := database{checker: &checker{found: func(f Finding) { fmt.Fprintln(&report, f.Status, f.Text) }}}
			d.server.Version = c.version
			d.cfg.Relay.SweepInterval = time.Minute
			if c.settings != nil {
				c.settings(&d)
			}

			d.checkVersion()
			for text, want := range map[string]int{
				"warn ": c.losing + c.harmful, "can lose events": c.losing, "take the server down": c.harmful, "ok note: ": c.notes,
			} {
				if got := strings.Count(report.String(), text); got != want {
					t.Errorf("%q occurs %d times, want %d:\n%s", text, got, want, &report)
				}
			}
		})
	}
}

// A step shown after "psql>" must be valid SQL as printed.
func TestOnlyStatementsAreSQL(t *testing.T) {
	got := fixSteps("or ALTER TABLE is prose here:" + postgres.ShowSQL(`GRANT USAGE ON SCHEMA "a, or (b)" TO r`) + "and restart")
	want := []Step{{Do, "ALTER TABLE is prose here:"}, {SQL, `GRANT USAGE ON SCHEMA "a, or (b)" TO r;`}, {Do, "and restart"}}
	if !slices.Equal(got, want) {
		t.Errorf("got %+v, want %+v", got, want)
	}
}

func TestClockSkew(t *testing.T) {
	now := time.Date(2026, 1, 31, 8, 0, 0, 0, time.UTC)
	for server, want := range map[time.Duration]Status{0: OK, time.Second: OK, -20 * time.Second: OK, time.Minute: Warn, -time.Hour: Warn} {
		var got Finding
		e := &checker{found: func(f Finding) { got = f }}
		e.clock("Kafka", now, now.Add(server), now.Add(100*time.Millisecond))
		if got.Status != want {
			t.Errorf("%v off: %+v", server, got)
		}
	}
}

// connTo is an unconnected net.Conn that only reports a remote address.
type connTo struct {
	net.Conn
	remote net.Addr
}

func (c connTo) RemoteAddr() net.Addr { return c.remote }

func TestChecklistWantsTLSToARemoteDatabase(t *testing.T) {
	remote := connTo{remote: &net.TCPAddr{IP: net.ParseIP("192.0.2.1")}}
	for name, c := range map[string]struct {
		conn net.Conn
		want string
	}{
		"remote":          {remote, "todo postgres tls"},
		"remote with TLS": {tls.Client(remote, &tls.Config{}), ""},
		"loopback":        {connTo{remote: &net.TCPAddr{IP: net.IPv6loopback}}, ""},
		"Unix socket":     {connTo{remote: &net.UnixAddr{}}, ""},
	} {
		got := ""
		e := &checker{found: func(f Finding) { got += string(f.Status) + " " + f.Check }}
		e.transportChecklist(c.conn)
		if got != c.want {
			t.Errorf("%s: got %q, want %q", name, got, c.want)
		}
	}
}

// Without --name, the script would create a second role with REPLICATION, and grant nothing to the relay's.
func TestChecklistSaysToNameTheRole(t *testing.T) {
	var fix []Step
	e := &checker{found: func(f Finding) {
		if f.Check == "retention" {
			fix = f.Fix
		}
	}}
	e.cfg.Relay.AfterPublish = checkpoint.Mark
	e.settingsChecklist()

	if len(fix) != 1 || !strings.Contains(fix[0].Text, "migrate role again, with --name") {
		t.Errorf("the fix is %+v", fix)
	}
}
