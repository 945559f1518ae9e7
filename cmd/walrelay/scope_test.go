package main

import "testing"

// Without a declaration, a new command would ignore RELAY_PIPELINES.
func TestEveryCommandDeclaresItsScope(t *testing.T) {
	for _, cmd := range newRoot().Commands() {
		if !cmd.Hidden && cmd.Annotations[scopeKey] == "" {
			t.Errorf("%s declares no scope: set its Annotations with actsOn", cmd.CommandPath())
		}
	}
}
