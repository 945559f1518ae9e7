package replication

import (
	"errors"
	"testing"

	"walrelay/delivery"
)

func TestDeliberateRestartsAreNotConnectionFailures(t *testing.T) {
	for err, want := range map[error]string{
		errFilterChanged:           "schema_changed",
		delivery.ErrColumnsChanged: "schema_changed",
	} {
		if got, ok := errors.AsType[*delivery.RestartError](err); !ok || got.Reason != want {
			t.Errorf("%v: got %#v, want reason %s", err, got, want)
		}
	}
}
