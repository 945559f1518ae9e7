// Package tenants tests one program with several outboxes, on real servers: pipelines, tenants, the pool
// and shards.
package tenants

import (
	"os"
	"testing"

	"walrelay/test/integration/fixture"
)

func TestMain(m *testing.M) { os.Exit(fixture.Run(m)) }
