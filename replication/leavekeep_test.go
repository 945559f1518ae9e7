package replication

import (
	"testing"
	"testing/synctest"
)

// A check that has timed out on a lock does not show that the publication is intact.
func TestMarkingAwaitsASuccessfulCheck(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		x := new(settling)
		result := make(chan error, 1)
		go func() { result <- x.awaitServerCheck(t.Context()) }()

		for _, trusted := range []bool{false, true} {
			synctest.Wait()
			request := x.checkRequest.Swap(nil)
			if request == nil {
				t.Fatal("no further check is requested, although none has succeeded")
			}
			*request <- trusted
		}

		if err := <-result; err != nil {
			t.Error(err)
		}
	})
}
