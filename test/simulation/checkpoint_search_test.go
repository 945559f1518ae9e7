package simulation

import (
	"context"
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"

	"walrelay/relay"
)

// otherCheckpoints stands for the relay of a busy outbox that shares the checkpoint topic.
type otherCheckpoints struct{ Records, Size int }

func (a otherCheckpoints) String() string {
	return fmt.Sprintf("another outbox writes %d checkpoint records of %d bytes", a.Records, a.Size)
}

func (a otherCheckpoints) do(w *world) {
	client, err := kgo.NewClient(kgo.SeedBrokers(brokerAddress(0)), kgo.Dialer(w.kafkaNet.From("10.9.9.9")), kgo.DisableClientMetrics(),
		kgo.ProducerBatchCompression(kgo.NoCompression()))
	if err != nil {
		panic(err)
	}
	defer client.Close()

	value := make([]byte, a.Size)
	for range a.Records {
		if err := client.ProduceSync(context.Background(), &kgo.Record{Topic: checkpointTopic, Key: []byte("other"), Value: value}).FirstErr(); err != nil {
			w.violate(NothingRuns, "write a checkpoint record: %v", err)
			return
		}
	}
}

// The search for the checkpoint of an idle outbox takes longer than PostgreSQL keeps an idle leader's lock.
func TestLongSearchForTheCheckpoint(t *testing.T) {
	const s = time.Second
	for _, mode := range []relay.Mode{relay.WAL, relay.Polling} {
		t.Run(string(mode), func(t *testing.T) {
			t.Parallel()
			setup := withStateTable(mode)
			setup.Exact = true
			setup.Relays = 2
			setup.Buffer = 4 << 10
			setup.Delay = 30 * time.Millisecond
			r := mustPass(t, Plan{Setup: setup, Steps: []Step{
				{At: 20 * s, Do: Write{Seed: 1, Rows: 3, Keys: 1}},
				{At: 25 * s, Do: otherCheckpoints{Records: 209, Size: 15_000}},
				{At: 90 * s, Do: Kill{Relay: 0, Down: s}},
				{At: 90 * s, Do: Kill{Relay: 1, Down: s}},
				{At: 91 * s, Do: Write{Seed: 2, Rows: 3, Keys: 1}},
			}})
			for line := range strings.Lines(r.Log) {
				killed := strings.HasPrefix(line, "[1] t=90.") || strings.HasPrefix(line, "[2] t=90.") // their network is cut before they stop
				if strings.Contains(line, "session ended") && !killed {
					t.Fatalf("the search has ended a session\n%s", r.Log)
				}
			}
		})
	}
}

// searchPast returns a plan in which a restarted relay must find its checkpoint before the others, over a slow link.
func searchPast(others otherCheckpoints) Plan {
	const s = time.Second
	setup := withStateTable(relay.WAL)
	setup.Exact = true
	setup.Buffer = 4 << 10
	setup.Delay = 60 * time.Millisecond
	return Plan{Setup: setup, Steps: []Step{
		{At: 20 * s, Do: Write{Seed: 1, Rows: 3, Keys: 1}},
		{At: 30 * s, Do: others},
		{At: 500 * s, Do: Kill{Relay: 0, Down: s}},
		{At: 501 * s, Do: Write{Seed: 2, Rows: 3, Keys: 1}},
	}}
}

// The link can carry the records once within maxStall, but not twice. The search widens to 2,048 offsets, and then to all.
func TestCheckpointSearchReadsRecordsOnce(t *testing.T) {
	mustPass(t, searchPast(otherCheckpoints{Records: 2100, Size: 3500}))
}

// The link cannot carry the records within maxStall, but the log cleaner removes them.
func TestCheckpointSearchAfterCompaction(t *testing.T) {
	mustPass(t, searchPast(otherCheckpoints{Records: 40, Size: 500_000}))
}
