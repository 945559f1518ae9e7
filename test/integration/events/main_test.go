// Package events tests what producers write and consumers receive, on real servers: formats, schema
// registries, logical messages, the examples and the feature matrix.
package events

import (
	"os"
	"testing"

	"walrelay/test/integration/fixture"
)

func TestMain(m *testing.M) { os.Exit(fixture.Run(m)) }
