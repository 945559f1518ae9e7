// Package tables tests outbox tables on real servers: the order and identity of rows, the relay's own
// tables, RELAY_AFTER_PUBLISH=keep and walrelay migrate mark.
package tables

import (
	"os"
	"testing"

	"walrelay/test/integration/fixture"
)

func TestMain(m *testing.M) { os.Exit(fixture.Run(m)) }
