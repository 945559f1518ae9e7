package doctor

import (
	"crypto/tls"
	"net"
	"slices"
	"strings"
	"testing"
	"time"

	"walrelay/checkpoint"
	"walrelay/postgres"
	"walrelay/postgres/pgbugs"
)

func TestBugsThatLoseEventsDependOnTheSettings(t *testing.T) {
	for events, want := range map[pgbugs.Events]int{0: 0, pgbugs.UnscannedRows: 3, pgbugs.UnscannedRows | pgbugs.Messages: 6} {
		if losing, others := divideBugs(150007, events); len(losing) != want || len(others) != 7-want {
			t.Errorf("events %b: got %q and %q, want %d of 7 to lose events", events, losing, others, want)
		}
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
