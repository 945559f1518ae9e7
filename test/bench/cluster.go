package main

import (
	"context"
	"errors"
	"fmt"
	"os"
	"time"

	"github.com/twmb/franz-go/pkg/kadm"

	"walrelay/internal/localdev"
	"walrelay/test/harness/delay"
	"walrelay/test/harness/kraft"
)

const (
	clusterSize     = 3
	replicaListener = "REPLICAS"
)

// cluster is a replicated Apache Kafka whose brokers reach each other through delaying proxies. Clients have no delay.
type cluster struct {
	nodes   []*kraft.Broker
	proxies []*delay.Proxy
}

// start starts the brokers with a listener for the measured programs. Call Close even if it fails.
func (c *cluster) start(ctx context.Context, clients kraft.Listener, roundTrip time.Duration, progress func(string)) error {
	install, err := kraft.Find(ctx, localdev.Config{Cache: os.Getenv("WALRELAY_CACHE")}, true, progress)
	if err != nil {
		return err
	}

	for range clusterSize {
		proxy, err := delay.Listen()
		if err != nil {
			return err
		}
		proxy.SetRoundTrip(roundTrip)
		c.proxies = append(c.proxies, proxy)
	}

	next := 0
	behindProxy := func(node *kraft.Broker) {
		kraft.With(kraft.Listener{Name: replicaListener, Protocol: "PLAINTEXT", Advertised: c.proxies[next].Addr()})(node)
		next++
	}

	c.nodes, err = kraft.NewCluster(ctx, install, clusterSize, kraft.SharedMachine(), kraft.With(clients), behindProxy,
		kraft.Setting("inter.broker.listener.name", replicaListener),
		kraft.Setting("replica.fetch.backoff.ms", "100")) // each trial has a new topic, which a follower may ask for too early
	if err != nil {
		return err
	}

	for i, node := range c.nodes {
		_, direct, _ := node.Listener(replicaListener)
		c.proxies[i].To(direct)
	}
	return nil
}

// awaitBrokers waits until all brokers can be given partitions.
func awaitBrokers(ctx context.Context, admin *kadm.Client) error {
	ctx, cancel := context.WithTimeout(ctx, time.Minute)
	defer cancel()

	for {
		brokers, err := admin.ListBrokers(ctx)
		if err != nil {
			return fmt.Errorf("wait for %d brokers: %w", clusterSize, err)
		}
		if len(brokers) == clusterSize {
			return nil
		}
		if err := sleepUntil(ctx, time.Now().Add(sampleInterval)); err != nil {
			return fmt.Errorf("wait for %d brokers: %w", clusterSize, err)
		}
	}
}

func (c *cluster) Addr() string { return c.nodes[0].Addr() }

func (c *cluster) Close() (err error) {
	for _, node := range c.nodes {
		err = errors.Join(err, node.Close())
	}
	for _, proxy := range c.proxies {
		proxy.Close()
	}
	return err
}
