package soak

import (
	"context"
	"errors"
	"fmt"
	"os"

	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kgo"

	"walrelay/test/harness/kraft"
)

const brokerCount = 3

func (s *soak) startKafka() {
	install, err := kraft.Find(s.t.Context(), localConfig(), true, func(step string) { s.log("%s", step) })
	s.must(err)
	s.brokers, err = kraft.NewCluster(s.t.Context(), install, brokerCount, kraft.SharedMachine())
	s.must(err)

	for i, b := range s.brokers {
		s.seeds = append(s.seeds, b.Addr())
		s.serverLogs = append(s.serverLogs, &serverLog{path: b.LogPath(), errors: kafkaError})
		s.t.Cleanup(func() {
			text, err := os.ReadFile(b.LogPath())
			s.save(fmt.Sprintf("broker%d.log", i+1), text)
			s.must(errors.Join(err, b.Close()))
		})
	}

	s.admin = kadm.NewClient(s.kafkaClient())
	s.must(s.await("all brokers have registered", s.kafkaHealthy))
	s.log("Apache Kafka %s on %v", kraft.Selected(), s.seeds)
}

func (s *soak) kafkaClient(opts ...kgo.Opt) *kgo.Client {
	client, err := kgo.NewClient(append(opts, kgo.SeedBrokers(s.seeds...))...)
	s.must(err)
	s.t.Cleanup(client.Close)
	return client
}

// kafkaHealthy fails unless all brokers are registered and all replicas are in sync.
func (s *soak) kafkaHealthy(ctx context.Context) error {
	meta, err := s.admin.Metadata(ctx)
	if err == nil && len(meta.Brokers) < brokerCount {
		err = fmt.Errorf("%d brokers are registered", len(meta.Brokers))
	}

	meta.Topics.EachPartition(func(p kadm.PartitionDetail) {
		if len(p.ISR) < brokerCount {
			err = fmt.Errorf("%s/%d has the in-sync replicas %v", p.Topic, p.Partition, p.ISR)
		}
	})
	return err
}
