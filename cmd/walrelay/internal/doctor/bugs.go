package doctor

import (
	"fmt"
	"strings"

	"walrelay/checkpoint"
	"walrelay/postgres/pgbugs"
	"walrelay/relay"
)

// checkVersion reports the server's release and its known bugs in logical decoding.
func (d *database) checkVersion() {
	const check = "version"
	name := pgbugs.Name(d.server.Version)
	if d.provider != selfHosted {
		name += ", " + string(d.provider)
	}

	losing, others := divideBugs(d.server.Version, d.eventsAtRisk())
	if len(losing)+len(others) == 0 || d.cfg.Relay.Mode == relay.Polling {
		d.ok(check, "%s", name)
		return
	}

	upgrade := do("%s", pgbugs.UpgradeAdvice(d.server.Version))
	for _, what := range losing {
		d.warn(check, fmt.Sprintf("%s has a bug that can lose events with your settings: %s", name, what), upgrade)
	}
	if len(others) > 0 {
		d.warn(check, fmt.Sprintf("%s has known bugs that lose no event with your settings, unless the application deletes pending rows: %s",
			name, strings.Join(others, "; ")), upgrade)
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

// divideBugs describes the bugs of a version that can lose some of the events, and its other bugs.
func divideBugs(version int, events pgbugs.Events) (losing, others []string) {
	for _, b := range pgbugs.Of(version) {
		if b.Loses&events != 0 {
			losing = append(losing, b.What)
		} else {
			others = append(others, b.What)
		}
	}
	return losing, others
}
