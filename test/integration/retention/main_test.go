// Package retention tests OUTBOX_RETENTION on real servers: the deletion of published rows, and the creation and removal of
// daily partitions. Those statements destroy data, so make test runs a test for each.
package retention

import (
	"os"
	"testing"

	"walrelay/test/integration/fixture"
)

func TestMain(m *testing.M) { os.Exit(fixture.Run(m)) }
