package doctor

import (
	"context"
	"fmt"
	"strings"
	"time"

	"walrelay/checkpoint"
	"walrelay/postgres"
	"walrelay/postgres/pgbugs"
	"walrelay/postgres/state"
	"walrelay/relay"
)

// checkServer checks the connection, version, recovery state and clock.
func (d *database) checkServer(ctx context.Context) {
	reportedPID := d.conn.PgConn().PID()
	var pid uint32
	sent := time.Now()
	var clock time.Time
	err := d.conn.QueryRow(ctx, "SELECT pg_backend_pid(), clock_timestamp()").Scan(&pid, &clock)
	answered := time.Now()
	if err != nil {
		d.fail("connection", err.Error())
		return
	}

	transport := ""
	if reportedPID != pid {
		transport = ", through a pooler or a proxy"
	}
	d.ok("connection", "role %q in database %q%s", d.outbox.Database.User, d.server.Database, transport)
	d.checkVersion()

	switch {
	case d.server.Standby:
		d.fail("primary", "the server is a read-only standby",
			do("point DATABASE_URL at the primary, or list all servers in it with target_session_attrs=read-write"))
	case postgres.IsReadOnly(d.conn.PgConn()):
		d.fail("primary", "default_transaction_read_only is on, so the relay waits", fixSteps(postgres.ReadOnlyAdvice(d.outbox.Database.User))...)
	default:
		d.ok("primary", "the server accepts writes")
	}

	d.clock("PostgreSQL", sent, clock, answered)
}

// checkVersion reports the server's release and its known bugs in logical decoding.
func (d *database) checkVersion() {
	const check = "version"
	name := pgbugs.Name(d.server.Version)
	if d.provider != selfHosted {
		name += ", " + string(d.provider)
	}

	bugs := pgbugs.Of(d.server.Version)
	if len(bugs) == 0 || d.cfg.Relay.Mode == relay.Polling {
		d.ok(check, "%s", name)
		return
	}

	d.reportBugs(check, name, bugs)
}

// reportBugs warns of the bugs that call for an upgrade, and lists the others in a note.
func (d *database) reportBugs(check, name string, bugs []pgbugs.Bug) {
	upgrade := do("%s", pgbugs.UpgradeAdvice(d.server.Version))
	var others []string
	for _, b := range bugs {
		switch {
		case b.Loses&d.eventsAtRisk() != 0:
			d.warn(check, fmt.Sprintf("%s has a bug that can lose events with your settings: %s", name, b.What), upgrade)
		case b.HarmsServer:
			d.warn(check, fmt.Sprintf("%s has a bug that can take the server down: %s", name, b.What), upgrade)
		default:
			others = append(others, b.What)
		}
	}

	if len(others) > 0 {
		d.note(check, fmt.Sprintf("%s has known bugs that lose no event with your settings, unless the application deletes pending rows: %s",
			name, strings.Join(others, "; ")))
	}
}

// eventsAtRisk returns the kinds of events that only the stream delivers with these settings.
func (d *database) eventsAtRisk() (events pgbugs.Events) {
	if d.outbox.AfterPublish == checkpoint.Keep || d.cfg.Relay.SweepInterval == 0 {
		events |= pgbugs.UnscannedRows
	}
	if d.cfg.Replication.MessagePrefix != "" {
		events |= pgbugs.Messages
	}
	return events
}

// maxClockSkew is the clock difference that causes a warning. Tokens can expire within minutes, and
// Kafka rejects records with timestamps more than an hour ahead.
const maxClockSkew = 30 * time.Second

// clock checks that a server's time lies between the local times of the request and the response.
func (c *checker) clock(of string, sent, server, answered time.Time) {
	if postgres.MinOffset(sent, server, answered).Abs() >= maxClockSkew {
		c.warn("clock", fmt.Sprintf("clock skew: %s reports %s, but this machine's time is %s",
			of, server.UTC().Format(time.RFC3339), answered.UTC().Format(time.RFC3339)), do("synchronize the clocks (NTP)"))
		return
	}
	c.ok("clock", "the %s clock agrees with this machine's", of)
}

// checkSubscription warns if logical replication writes to the outbox. It reports whether the
// relay's state belongs to the publisher, so that checks of it would mislead.
func (d *database) checkSubscription(ctx context.Context) (mirrored bool) {
	const check = "subscriber"
	s, err := state.For(&d.outbox).ReadSubscription(ctx, d.conn)
	switch {
	case postgres.IsPermissionDenied(err): // the table check reports missing USAGE on the schema
	case err != nil:
		d.warn(check, err.Error())
	case s.Name != "":
		problem, remedy := s.Advice()
		d.warn(check, problem, fixSteps(remedy)...)
	}
	return s.Mirrored
}
