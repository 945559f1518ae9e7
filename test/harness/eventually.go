package harness

import (
	"fmt"
	"testing"
	"time"
)

// Eventually polls until condition returns true. It fails the test after 50 seconds, so that work which the
// product repeats once a minute cannot hide a missed wake-up.
func Eventually(t testing.TB, what string, condition func() bool) {
	t.Helper()
	Retry(t, 50*time.Second, func() error {
		if !condition() {
			return fmt.Errorf("waiting until %s", what)
		}
		return nil
	})
}

// Retry repeats attempt until it succeeds, and fails the test with its last error after limit. It pauses
// for longer after an expensive attempt, such as one that runs a command.
func Retry(t testing.TB, limit time.Duration, attempt func() error) {
	t.Helper()
	deadline := time.Now().Add(limit)
	for {
		began := time.Now()
		err := attempt()
		if err == nil {
			return
		}
		if time.Now().After(deadline) {
			t.Fatalf("timed out after %v: %v", limit, err)
		}

		time.Sleep(min(5*time.Millisecond+4*time.Since(began), 250*time.Millisecond))
	}
}
