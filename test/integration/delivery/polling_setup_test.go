// The files polling_*_test.go test the guarantees of RELAY_MODE=polling on real servers.

package delivery

import (
	"errors"
	"testing"

	"walrelay/delivery"
	"walrelay/test/harness/oracle"
	"walrelay/test/integration/fixture"
)

func polling(t *testing.T, opts ...fixture.Option) *fixture.Fixture {
	t.Helper()
	return fixture.New(t, append([]fixture.Option{fixture.Set("RELAY_MODE", "polling"), fixture.Set("POLLING_INTERVAL", "50ms")}, opts...)...)
}

// halts asserts that err is a PoisonError for the row.
func halts(t *testing.T, err error, row oracle.Committed) {
	t.Helper()
	var poison *delivery.PoisonError
	if !errors.As(err, &poison) || poison.Row.EventID != row.EventID || poison.Row.RowID != row.RowID {
		t.Fatalf("the relay exited with %v, want it to halt at row %d", err, row.RowID)
	}
}
