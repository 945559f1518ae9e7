// Package upgrades tests changes to a running installation, on real servers: another release, other
// settings, and the migration from Debezium.
package upgrades

import (
	"os"
	"testing"

	"walrelay/test/integration/fixture"
)

func TestMain(m *testing.M) { os.Exit(fixture.Run(m)) }
