// Package settings lists the values that the generated tests give each setting. A delivery
// guarantee that holds with the defaults can fail with any other value, so a setting is either
// drawn or has a reason why it cannot affect records.
package settings

import "slices"

// Setting is one environment variable of the relay. It has either values or a reason.
type Setting struct {
	Name string
	// Simulation holds the values that test/simulation draws. Its tests fail if one is never drawn.
	Simulation []string
	// Matrix holds the values that test/integration/events draws on real servers.
	Matrix []string
	// Format is the only ROUTER_FORMAT that accepts the setting, or empty.
	Format string
	// Reason explains why a setting without values cannot affect records.
	Reason string
}

// All returns every setting.
func All() []Setting { return slices.Clone(table) }

// Named returns a setting. It panics if the table has none of that name.
func Named(name string) Setting {
	i := slices.IndexFunc(table, func(s Setting) bool { return s.Name == name })
	if i < 0 {
		panic("settings: the table has no " + name)
	}
	return table[i]
}
