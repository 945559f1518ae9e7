package main

import (
	"errors"
	"slices"
	"strings"
)

const (
	simulation = "walrelay/test/simulation"
	smoke      = "walrelay/test/integration/delivery"
)

// quickScenarios are the simulation's tests in make test.
var quickScenarios = []string{"TestScenarios", "TestRegressions"}

// hasUnitTests reports whether make test runs the package with -short. That applies to the product's
// packages, and to the checks of its source code.
func hasUnitTests(s selection) bool {
	if slices.Contains([]string{"walrelay/test/apidiff", "walrelay/test/settings", "walrelay/test/style"}, s.path) {
		return true
	}
	return !strings.HasPrefix(s.path, "walrelay/test/") && !strings.Contains(s.path, "/integration/")
}

// runQuick runs the fixed selection of make test.
func runQuick(all []selection) error {
	units := slices.DeleteFunc(slices.Clone(all), func(s selection) bool { return !hasUnitTests(s) })
	return errors.Join(
		goTest(units, []string{"-short"}),
		goTest([]selection{{path: smoke, tests: []string{"TestFirstEvent", "TestKillNineWithDefaults", "TestSlotLoss", "TestDeadLetter"}}}, nil),
		goTest([]selection{{path: simulation, tests: quickScenarios}}, nil),
	)
}

// runIntegration runs all tests that belong to no suite, except for those that other targets run in
// full: make test has the smoke tests, make test-simulation the simulation, and make test-chaos TestChaos.
func runIntegration(all []selection) error {
	others := slices.DeleteFunc(slices.Clone(all), func(s selection) bool { return s.path == simulation })
	return goTest(others, []string{"-skip", "^TestChaos$"})
}

// runSimulation runs the simulation's tests that make test omits.
func runSimulation() error {
	return goTest([]selection{{path: simulation}}, []string{"-skip", "^(" + strings.Join(quickScenarios, "|") + ")$"})
}
