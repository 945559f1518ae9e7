package sink

import (
	"context"
	"errors"
	"fmt"

	"golang.org/x/sync/errgroup"

	"walrelay/sink/kafkameta"
)

// CheckBrokers returns nil if every broker in the cluster's current metadata responds before ctx
// ends. Kafka removes a failed broker from the metadata, so a lasting error means that either the
// whole cluster or this process's network path has failed. It is safe for concurrent use.
func (p *Producer) CheckBrokers(ctx context.Context) error {
	client := p.client.Load()
	meta, err := kafkameta.Request().RequestWith(ctx, client)
	if err != nil {
		return fmt.Errorf("list the brokers: %w", err)
	}
	if len(meta.Brokers) == 0 {
		return errors.New("the cluster lists no brokers")
	}

	var group errgroup.Group
	for _, b := range meta.Brokers {
		group.Go(func() error {
			if _, err := client.Broker(int(b.NodeID)).RetriableRequest(ctx, kafkameta.Request()); err != nil {
				return fmt.Errorf("broker %d at %s:%d: %w", b.NodeID, b.Host, b.Port, err)
			}
			return nil
		})
	}

	return group.Wait()
}
