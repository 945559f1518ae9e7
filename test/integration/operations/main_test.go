// Package operations tests what an operator relies on, on real servers: doctor, the commands for the slot,
// replay, the alerts, and the errors for invalid input.
package operations

import (
	"os"
	"path/filepath"
	"strings"
	"testing"

	"walrelay/test/integration/fixture"
)

// TestMain emulates Kafka's command-line tools if invoked under one of their names. The real tools
// need Java and take seconds per call.
func TestMain(m *testing.M) {
	if name := filepath.Base(os.Args[0]); strings.HasPrefix(name, "kafka-") {
		os.Exit(tool(name, os.Args[1:]))
	}
	os.Exit(fixture.Run(m))
}
