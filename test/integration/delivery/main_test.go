// Package delivery tests the delivery guarantees on real servers: streaming, polling and exactly-once, under
// crashes, outages and changes of the leader.
package delivery

import (
	"os"
	"testing"

	"walrelay/test/integration/fixture"
)

func TestMain(m *testing.M) { os.Exit(fixture.Run(m)) }
