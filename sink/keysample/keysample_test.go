package keysample

import (
	"fmt"
	"testing"

	"github.com/twmb/franz-go/pkg/kfake"
	"github.com/twmb/franz-go/pkg/kgo"

	"walrelay/sink"
)

func TestFindOtherNeedsSeveralKeys(t *testing.T) {
	const partitions = 8
	cluster, err := kfake.NewCluster(kfake.NumBrokers(1), kfake.SeedTopics(partitions, "orders"))
	if err != nil {
		t.Fatal(err)
	}
	defer cluster.Close()

	client, err := kgo.NewClient(kgo.SeedBrokers(cluster.ListenAddrs()...), kgo.RecordPartitioner(kgo.ManualPartitioner()))
	if err != nil {
		t.Fatal(err)
	}
	defer client.Close()

	produce := func(key string) {
		r := &kgo.Record{Topic: "orders", Key: []byte(key)}
		r.Partition, _ = sink.CRC32.Partition(r.Key, partitions)
		if err := client.ProduceSync(t.Context(), r).FirstErr(); err != nil {
			t.Fatal(err)
		}
	}
	expect := func(want sink.Partitioner) {
		t.Helper()
		_, got, err := FindOther(t.Context(), sink.Config{Brokers: cluster.ListenAddrs(), ClientID: "test"}, nil, []string{"orders"})
		if got != want || err != nil {
			t.Errorf("got %q and %v, want %q", got, err, want)
		}
	}

	for range 5 {
		produce("test") // only crc32 fits this key
	}
	expect("")

	for i := range 2 {
		produce(fmt.Sprint(i))
	}
	expect(sink.CRC32)
}
