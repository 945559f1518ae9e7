package admission

import (
	"fmt"
	"slices"
	"strings"
	"time"

	"walrelay/checkpoint"
	"walrelay/internal/plain"
	"walrelay/postgres/state"
	"walrelay/postgres/table"
)

// These rules keep a relay from publishing if its settings would send the table's events elsewhere by mistake.
// docs/operate/changing-settings.md states them, and test/settings has their stories. This file does no I/O.

// rollbackWindow is how long replaced settings may lead again, although they lack a variable.
const rollbackWindow = 7 * 24 * time.Hour

// Decide returns the differences for which the relay must wait.
func (c Candidate) Decide(last state.Record) Differences {
	return slices.DeleteFunc(c.differences(last), func(d Difference) bool {
		return !c.Strict && slices.Contains(c.Outbox.Choices.Accept, d.Variable)
	})
}

// differences is Decide without RELAY_ACCEPT.
func (c Candidate) differences(last state.Record) Differences {
	if last.Current.Variables == nil {
		return nil
	}

	lost := c.missingVariables(last)
	if c.isRollback(last, lost) {
		lost = nil
	}

	renamed := c.renamedDatabase(last)
	separate := c.isCopy(last) && (c.hasOwnTopics(last, lost) || c.hasOwnCluster(last))
	shared := c.sharedWithOriginal(last, separate)
	if separate && !c.Strict && !slices.Contains(c.Outbox.Choices.Accept, DatabaseVariable) {
		// No copy may publish the rows that its original leaves alone.
		lost = slices.DeleteFunc(lost, func(d Difference) bool { return d.Variable != "OUTBOX_PENDING" })
		return slices.Concat(lost, renamed, shared)
	}

	service := renamed
	if len(service) == 0 {
		service = c.otherService(last)
	}
	d := slices.Concat(c.otherCluster(last), lost, service, c.addedVariables(last))
	for i := range d {
		switch {
		case len(shared) > 0 && len(renamed) == 0: // restoring the original's values would be the wrong advice
			d[i].Fix = ""
		case len(d) == len(lost) && d[i].isPrintable(): // nothing suggests that the value is that of another environment
			d[i].Fix = "restore " + d[i].Variable + "=" + plain.Quote(d[i].Stored)
		}
	}
	return append(d, shared...)
}

// isSuperseded reports whether walrelay accept has stored settings since this process last agreed with them.
func (c Candidate) isSuperseded(last state.Record) bool {
	return c.Strict || (c.Seen.Any && last.Changes.Accepted.After(c.Seen.Accepted))
}

// isClone reports whether both the server and its address are new.
// A restart or a failover changes only the server, and a new host name only the address.
func (c Candidate) isClone(last state.Record) bool {
	own, stored := c.origin(), last.Origin
	if stored.Instance == "" || stored.Instance == own.Instance || stored.Instance == c.Seen.Origin.Instance {
		return false
	}

	newAddress := stored.Database != own.Database || !overlap(split(stored.Hosts), split(own.Hosts))
	return newAddress && address(c.Seen.Origin) != address(stored)
}

// isCopy also includes the copy of a schema, which is a new tenant, and any table that has moved if no Origin is stored.
func (c Candidate) isCopy(last state.Record) bool {
	return c.isClone(last) || (last.Moved && last.Origin.Table != c.Outbox.Table.String())
}

// hasOwnTopics is false if ROUTER_TOPIC_MAP still sends some events to a topic of the original.
func (c Candidate) hasOwnTopics(last state.Record, lost Differences) bool {
	own, stored := c.Outbox.Choices, last.Current
	ownService := c.Outbox.ServiceSet && c.Outbox.Service != last.Naming.Service
	if last.Origin == (state.Origin{}) && lost.Has("ROUTER_TOPIC") && !ownService { // the table has also moved in a restore
		return false
	}

	const rename = "ROUTER_TOPIC_RENAME"
	return own.Value(rename) != stored.Value(rename) || (own.Topic() != stored.Topic() && !overlap(own.MappedTopics(), stored.MappedTopics()))
}

func (c Candidate) hasOwnCluster(last state.Record) bool {
	if last.Routing.Cluster == "" {
		return !c.maySeeSameBrokers(last)
	}
	return c.Cluster != "" && c.Cluster != last.Routing.Cluster
}

// maySeeSameBrokers is also true if the last leader has stored no address.
func (c Candidate) maySeeSameBrokers(last state.Record) bool {
	return last.Origin.Brokers == "" || overlap(hostsOf(c.Outbox.Choices.Brokers), hostsOf(split(last.Origin.Brokers)))
}

// sharedWithOriginal reports a clone whose events could reach a topic of its original.
func (c Candidate) sharedWithOriginal(last state.Record, separate bool) Differences {
	if !c.isClone(last) {
		return nil
	}

	d := Difference{Variable: DatabaseVariable, Text: fmt.Sprintf(
		"DATABASE_URL leads to %s, which may be a copy of the last leader's %s, but has the same Kafka cluster", address(c.origin()), address(last.Origin))}
	switch {
	case !separate:
		d.Text += " and topics"
		d.Fix = "give a copy its own KAFKA_BROKERS or topics"
	case c.NamedTopic != "" && !c.hasOwnCluster(last):
		d.Text += fmt.Sprintf(", and rows that name the topic %q", c.NamedTopic)
		d.Fix = "give a copy its own KAFKA_BROKERS, or limit it to its own topics with ROUTER_TOPIC_ALLOW"
	default:
		return nil
	}
	return Differences{d}
}

// otherCluster reports another cluster id, unless the same address now leads to another cluster. Releases up to 0.15.0 store
// no address, so only brokers that have not answered count as theirs. Otherwise an upgrade during an outage would have no disk guard.
func (c Candidate) otherCluster(last state.Record) Differences {
	stored := last.Routing.Cluster
	sameAddress := c.maySeeSameBrokers(last) && (last.Origin.Brokers != "" || c.Cluster == "")
	replaced := c.Seen.Cluster == stored || (sameAddress && c.Seen.Led != stored)
	if stored == "" || c.Cluster == stored || (replaced && !c.isSuperseded(last)) {
		return nil
	}

	d := Difference{Variable: ClusterVariable, Own: c.Cluster, Stored: stored,
		Fix: "correct DATABASE_URL, or use the last leader's KAFKA_BROKERS only if this relay belongs to the same environment"}
	if c.Cluster == "" {
		d.Text = "KAFKA_BROKERS may lead to another cluster than " + stored + ", and no broker has answered yet"
	}
	return Differences{d}
}

// otherService reports another {service} that comes with other topics, or a lost ROUTER_SERVICE, which also names the source of events.
func (c Candidate) otherService(last state.Record) Differences {
	own, stored := c.Outbox.Choices, last.Current
	d, differs := c.compare(stored).find(ServiceVariable)
	if !differs || (own.Topic() == stored.Topic() && !c.lacks(last, ServiceVariable)) {
		return nil
	}

	d.Fix = "use the last leader's ROUTER_SERVICE only if this relay belongs to the same service and environment, because those are its topics; " +
		"give each service its own OUTBOX_TABLE"
	return Differences{d}
}

func (c Candidate) renamedDatabase(last state.Record) Differences {
	if last.Naming.Service != "" {
		last.Naming.Service = c.show(last.Current, ServiceVariable)
	}
	if why := last.RenamedDatabase(c.Outbox); why != nil {
		return Differences{{Variable: ServiceVariable, Text: why.Reason, Fix: why.Remedy}}
	}
	return nil
}

// missingVariables returns the variables that had an effect, and are now unset. They are lost, unless the relay is a rollback.
func (c Candidate) missingVariables(last state.Record) (missing Differences) {
	leavesKeep := last.Keeps() && c.Outbox.AfterPublish != checkpoint.Keep
	for _, d := range c.compare(last.Current) {
		switch {
		case d.Variable == ServiceVariable || !c.lacks(last, d.Variable):
		case d.Variable == "RELAY_AFTER_PUBLISH" && d.Stored == string(checkpoint.Keep): // state.Successor decides
		case leavesKeep && d.Variable == "OUTBOX_COLUMN_PUBLISHED_AT" && c.Info.HasOwnMarks(c.Outbox.Columns.PublishedAt): // migrate mark prints that value
		case d.Variable == "OUTBOX_PUBLISHED" && !slices.ContainsFunc(table.StatusColumns(d.Stored), c.hasColumn): // its columns were dropped
		default:
			d := Difference{Variable: d.Variable, Stored: d.Stored, Fix: "restore the last leader's " + d.Variable}
			if !d.isPrintable() {
				d.Fix += " from its deployment (the stored value is incomplete)"
			}
			missing = append(missing, d)
		}
	}
	return missing
}

// lacks reports whether the last leader had a variable that is now unset.
func (c Candidate) lacks(last state.Record, name string) bool {
	return last.Current.Variables[name] != "" && !slices.Contains(c.Outbox.Choices.Explicit, name)
}

// isRollback reports whether the relay may lead without these variables, because it has exactly the settings of a recent leader.
// So has a deployment that forgets a recent variable, or a replica that has missed it. No other variable may therefore be missing
// than those that leave the rows, topics, keys and values as they are.
func (c Candidate) isRollback(last state.Record, missing Differences) bool {
	isRequired := func(d Difference) bool {
		return !slices.Contains([]string{"ROUTER_HEADERS", "OUTBOX_PUBLISHED", "KAFKA_TOPIC_CONFIG"}, d.Variable) && !strings.HasPrefix(d.Variable, "RELAY_")
	}
	if c.Strict || len(missing) == 0 || slices.ContainsFunc(missing, isRequired) {
		return false
	}

	isOwn := func(p state.Period) bool { return p.Variables != nil && len(c.compare(p.Profile)) == 0 }
	return slices.ContainsFunc(mayReturn(last.Earlier, last.Now), isOwn)
}

// mayReturn returns the earlier settings to which a rollback is possible.
func mayReturn(earlier []state.Period, now time.Time) []state.Period {
	for i, p := range slices.Backward(earlier) {
		if p.Final || now.Sub(p.Until) > rollbackWindow {
			return earlier[i+1:]
		}
	}
	return earlier
}

// addedVariables returns the variables that walrelay accept has removed. A relay that still has them would store them again.
func (c Candidate) addedVariables(last state.Record) (added Differences) {
	for _, d := range c.compare(last.Current) {
		isAdded := last.Current.Variables[d.Variable] == "" && c.Outbox.Choices.Variables[d.Variable] != ""
		if isAdded && d.Variable != ServiceVariable && c.isSuperseded(last) {
			added = append(added, Difference{Variable: d.Variable, Own: d.Own, Fix: "unset the variables that walrelay accept has removed"})
		}
	}
	return added
}
