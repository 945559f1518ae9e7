package main

import (
	"testing"

	"walrelay/cmd/walrelay/internal/cli"
)

// Without a declaration, a new command would ignore RELAY_PIPELINES.
func TestEveryCommandDeclaresItsScope(t *testing.T) {
	for _, cmd := range newRoot().Commands() {
		if !cmd.Hidden && cmd.Annotations[cli.ScopeKey] == "" {
			t.Errorf("%s declares no scope: set its Annotations with actsOn", cmd.CommandPath())
		}
	}
}
