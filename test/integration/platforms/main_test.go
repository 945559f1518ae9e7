// Package platforms tests the relay on real servers that are set up as in production: TLS, SASL, proxies,
// failovers, locks, shared publications and unusual database settings.
package platforms

import (
	"os"
	"testing"

	"walrelay/test/integration/fixture"
)

func TestMain(m *testing.M) { os.Exit(fixture.Run(m)) }
