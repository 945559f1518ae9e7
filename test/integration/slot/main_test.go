// Package slot tests the replication slot on real servers: switching between streaming and polling, gaps,
// the disk guard, large transactions and a late stream.
package slot

import (
	"os"
	"testing"

	"walrelay/test/integration/fixture"
)

func TestMain(m *testing.M) { os.Exit(fixture.Run(m)) }
