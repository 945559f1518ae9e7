package harness

import (
	"os"
	"slices"
	"strings"
	"testing"
)

// Suite names a group of tests that make test-all runs and make test-integration does not. Each has
// its own target, make test-NAME.
type Suite string

// The suites. The test runner (cmd/suite) finds their tests by the names of these constants.
const (
	Versions   Suite = "versions"   // needs a specific PostgreSQL major version
	Long       Suite = "long"       // large or exhaustive variants of other tests
	Packaging  Suite = "packaging"  // release archives, packages, the image and installation
	Examples   Suite = "examples"   // the programs in examples/
	Debezium   Suite = "debezium"   // a real Debezium
	Apicurio   Suite = "apicurio"   // a real schema registry
	Frameworks Suite = "frameworks" // the recipes of docs/events/frameworks.md
)

// Enabled reports whether EnvSuites selects the suite.
func (s Suite) Enabled() bool {
	selected := strings.Split(os.Getenv(EnvSuites), ",")
	return slices.Contains(selected, string(s)) || slices.Contains(selected, "all")
}

// Only assigns the test to a suite, and skips it unless that suite is selected. Call it from the
// test or from a helper function in the same package.
func Only(t testing.TB, suite Suite) {
	t.Helper()
	if !suite.Enabled() {
		t.Skipf("part of make test-%s; set %s=%[1]s to run it directly", suite, EnvSuites)
	}
}
