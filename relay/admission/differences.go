package admission

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"strings"

	"walrelay/decoder"
	"walrelay/internal/plain"
	"walrelay/internal/rowstatus"
	"walrelay/postgres/state"
	"walrelay/postgres/table"
)

// The variables under which another Kafka cluster, another service or database name, and a copy of the database are reported.
const (
	ClusterVariable  = "KAFKA_BROKERS" // its values are cluster ids
	ServiceVariable  = "ROUTER_SERVICE"
	DatabaseVariable = "DATABASE_URL"
)

// Difference is a variable whose effective value is not the one that a leader has stored.
type Difference struct {
	Variable, Own, Stored string
	Text                  string // optional; replaces the usual description
	Fix                   string // set by Decide
}

// Differences is the result of Compare or Decide.
type Differences []Difference

// Compare returns all settings in which the relay differs from a leader. It needs only Outbox, Info and Cluster.
// A value that is not stored or not known is no difference.
func (c Candidate) Compare(last state.Settings) (d Differences) {
	if stored := last.Routing.Cluster; c.Cluster != "" && stored != "" && c.Cluster != stored {
		d = append(d, Difference{Variable: ClusterVariable, Own: c.Cluster, Stored: stored})
	}
	return append(d, c.compare(last.Current)...)
}

func (c Candidate) compare(stored table.Profile) (all Differences) {
	if stored.Variables == nil {
		return nil
	}

	own := c.Outbox.Choices.Profile
	for _, name := range slices.Sorted(maps.Keys(c.Outbox.Choices.Defaults)) {
		if c.hasSameEffect(stored, name) {
			continue
		}

		d := Difference{Variable: name, Own: c.show(own, name), Stored: c.show(stored, name)}
		if d.Own == d.Stored { // {schema} or {table} has changed
			d.Own = own.Value(name)
			d.Stored = stored.Value(name)
		}
		all = append(all, d)
	}
	return all
}

func (c Candidate) hasSameEffect(stored table.Profile, name string) bool {
	own := c.Outbox.Choices
	ours, theirs := cmp.Or(own.Value(name), own.Defaults[name]), cmp.Or(stored.Value(name), own.Defaults[name])
	switch {
	case ours == theirs:
		return true
	case name == ServiceVariable:
		return theirs == ""
	case name == "ROUTER_TOPIC":
		return own.Topic() == stored.Topic() || own.Variables[name]+stored.Variables[name] == "" // a default follows ROUTER_FORMAT
	case name == "OUTBOX_PENDING":
		return ours != "" && theirs != "" && rowstatus.Equal(ours, theirs)
	}
	return strings.HasPrefix(name, "OUTBOX_COLUMN_") && !c.hasColumn(ours) && !c.hasColumn(theirs)
}

func (c Candidate) hasColumn(name string) bool {
	at, _ := decoder.Locate(c.Info.Columns, name)
	return at >= 0 || name == state.Unrecorded
}

// show returns a value as it was typed, or the default. Releases up to 0.16.0 store it with the names of one tenant
// filled in, which must not be copied to the settings of all.
func (c Candidate) show(p table.Profile, name string) string {
	own := c.Outbox.Choices
	typed := p.Variables[name]
	if own.Schema != "" && p.Schema == "" && (strings.Contains(typed, own.Schema) || strings.Contains(typed, own.Table)) {
		return state.Unrecorded
	}
	return cmp.Or(typed, p.Value(name), own.Defaults[name])
}

// isPrintable reports whether Stored is the whole value. A leader stores neither a header's constants nor a URL's credentials.
func (d Difference) isPrintable() bool {
	return d.Stored != state.Unrecorded && d.Variable != "ROUTER_SCHEMA_REGISTRY_URL" && !strings.Contains(d.Stored, "="+table.Masked)
}

// Has reports whether the variable differs.
func (d Differences) Has(variable string) bool {
	_, found := d.find(variable)
	return found
}

// Names returns the variables in the syntax of RELAY_ACCEPT.
func (d Differences) Names() string {
	var names []string
	for _, one := range d {
		names = append(names, one.Variable)
	}
	return joinSorted(names)
}

func (d Differences) find(variable string) (Difference, bool) {
	i := slices.IndexFunc(d, func(one Difference) bool { return one.Variable == variable })
	if i < 0 {
		return Difference{}, false
	}
	return d[i], true
}

// String names each variable with its own value, and then with the stored one.
func (d Differences) String() string {
	var parts []string
	for _, one := range d {
		name := one.Variable
		if name == ClusterVariable {
			name = "the cluster id of " + name
		}
		stored := cmp.Or(plain.Quote(one.Stored), "unset")
		if one.Stored == state.Unrecorded {
			stored = "the last leader's value"
		}
		parts = append(parts, cmp.Or(one.Text, fmt.Sprintf("%s is %s instead of %s", name, cmp.Or(plain.Quote(one.Own), "unset"), stored)))
	}
	return strings.Join(parts, "; ")
}

// Correction says how to remove the differences that Decide has found.
func (d Differences) Correction() string {
	var parts []string
	for _, one := range d {
		if one.Fix != "" && !slices.Contains(parts, one.Fix) {
			parts = append(parts, one.Fix)
		}
	}
	return strings.Join(parts, ", and ")
}
