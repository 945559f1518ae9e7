package sink

import (
	"errors"
	"testing"

	"github.com/twmb/franz-go/pkg/kfake"

	"walrelay/router"
)

func TestAddedPartitionIsUsedAtOnce(t *testing.T) {
	for name, transactional := range map[string]bool{"at-least-once": false, "exactly-once": true} {
		t.Run(name, func(t *testing.T) {
			k := startFake(t, kfake.SeedTopics(1, "t"))
			r := start(t, k, func(c *Config) { c.Transactional = transactional })
			publish := func(partition int32) error {
				to := &saver{acks: newAcks()}
				if err := r.offer(to, 1, router.Record{Topic: "t", Partition: partition, Placed: true}); err != nil {
					return err
				}
				return to.wait(t, 1)[1]
			}
			if transactional {
				r.resume(t, "shard")
			}
			if err := publish(0); err != nil {
				t.Fatal(err)
			}
			if _, err := k.admin.CreatePartitions(t.Context(), 2, "t"); err != nil {
				t.Fatal(err)
			}

			err := publish(2)
			if transactional && errors.Is(err, errTopicChanged) {
				r.resume(t, "shard")
				err = publish(2)
			}
			if err != nil {
				t.Fatal(err)
			}
			if got := k.read(t, "t", 2); len(got[2]) != 1 {
				t.Errorf("records by partition: %v", got)
			}
			if row, ok := errors.AsType[*RowError](publish(3)); !ok || row.Reason != NoPartition {
				t.Errorf("partition 3 of 3: %v", row)
			}
		})
	}
}
