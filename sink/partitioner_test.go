package sink

import (
	"fmt"
	"slices"
	"testing"

	"github.com/twmb/franz-go/pkg/kfake"
)

// The expected partitions were recorded from the default partitioners of kafka-clients 4.4.0,
// librdkafka 2.16.0 and Sarama 1.62.0. librdkafka has no fixed partition for the empty key.
func TestPartitionersMatchOtherClients(t *testing.T) {
	keys := []string{"1", "42", "order-1001", "customer/7", "0198c1de-7a10-7c3b-9f6e-2b1d4a5c6e7f", "Zürich", "tenant-b:invoice:99", ""}
	for _, c := range []struct {
		partitioner Partitioner
		partitions  int32
		want        []int32
	}{
		{"", 7, []int32{2, 3, 1, 1, 2, 2, 6, 2}},
		{Murmur2, 12, []int32{3, 4, 6, 3, 7, 1, 10, 9}},
		{CRC32, 7, []int32{2, 3, 4, 2, 4, 5, 0}},
		{CRC32, 12, []int32{11, 8, 9, 10, 6, 6, 11}},
		{FNV1a, 7, []int32{2, 5, 2, 5, 6, 5, 3, 2}},
		{FNV1a, 12, []int32{4, 5, 0, 1, 4, 8, 5, 3}},
	} {
		t.Run(fmt.Sprint(c.partitioner, "/", c.partitions), func(t *testing.T) {
			t.Parallel()
			k := startFake(t, kfake.SeedTopics(c.partitions, "t"))
			p := start(t, k, func(cfg *Config) { cfg.Partitioner = c.partitioner })
			computed := make([]int32, len(c.want))
			produced := make([]int32, len(c.want))

			for i, key := range keys[:len(c.want)] {
				computed[i], _ = c.partitioner.Partition([]byte(key), int(c.partitions))
				p.send(uint64(i), "t", key, "v")
			}

			for partition, records := range k.read(t, "t", len(c.want)) {
				for _, r := range records {
					produced[slices.Index(keys, string(r.Key))] = partition
				}
			}
			if !slices.Equal(computed, c.want) || !slices.Equal(produced, c.want) {
				t.Errorf("computed %v, produced %v, want %v", computed, produced, c.want)
			}
			if _, ok := c.partitioner.Partition(nil, 7); ok {
				t.Error("a nil key has a fixed partition")
			}
		})
	}
}

func TestUnknownPartitionerIsRejected(t *testing.T) {
	if Partitioner("md5").validate() == nil {
		t.Error("md5 was accepted")
	}
}
