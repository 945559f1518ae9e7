package tables

import (
	"strings"
	"testing"

	"walrelay/test/integration/fixture"
)

func TestPublishedRowsDoNotCountAsPending(t *testing.T) {
	t.Parallel()
	for _, id := range []string{uuidKey, serialKey} {
		t.Run(strings.Fields(id)[0], func(t *testing.T) {
			o := newKeptOutbox(t, "at-least-once", id)
			o.Setenv("KAFKA_TOPIC_CREATE", "false")
			relay := o.stream()
			o.exec(insertRange("a", valid, 1, 5))
			o.expect(1, 2, 3, 4, 5)

			o.exec(insertRange("a", "'"+o.Service+".missing'", 6, 7))
			fixture.Await(t, "the two rows of the missing topic are pending", func() bool {
				pending := relay.Status(t).Pending
				return pending != nil && *pending == 2
			})
		})
	}
}
