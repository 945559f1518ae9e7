package main

import (
	"context"
	"errors"
	"slices"
	"time"
)

const (
	notifyPeer         = "polling-notify"
	debeziumLingerPeer = "debezium-linger"

	defaultBetween = 2 * time.Millisecond

	// At the usual rate, the direct producer's requests would queue up, and take much of the machine.
	replicatedBaselineRate = 20

	// The followers need a moment to start fetching a new topic.
	minReplicatedWarmUp = 3 * time.Second

	// A JVM is warmed up with this many times the length of a measurement, at each rate.
	replicatedWarmUpFactor = 3
)

var replicatedPeers = []string{"walrelay", notifyPeer, exactlyOnce, "debezium-tuned", debeziumLingerPeer, "worker"}

// replicated compares the peers' latency on a replicated cluster.
func (b *bench) replicated(ctx context.Context) error {
	phase := peerPhase{name: "latency", prefix: "replicated: ", rounds: b.rounds, measure: (*database).peerLatency}
	results, err := b.raceReplicated(ctx, []peerPhase{phase})
	b.result.Peers = append(b.result.Peers, results...)
	return err
}

// raceReplicated starts and warms up a cluster, and measures the peers on it.
func (b *bench) raceReplicated(ctx context.Context, phases []peerPhase) (_ []peerResult, err error) {
	b.logf("starting %d brokers with a round trip of %v between them", clusterSize, b.between)
	c := new(cluster)
	defer func() { err = errors.Join(err, c.Close()) }()
	if err := c.start(ctx, b.listener(nearListener, ""), b.between, func(s string) { b.logf("%s", s) }); err != nil {
		return nil, err
	}

	on := *b // the same run, but on the cluster
	on.broker = c
	on.target.addr, _, _ = c.nodes[0].Listener(nearListener)
	on.baselineRate = replicatedBaselineRate
	on.warmUp = max(b.warmUp, minReplicatedWarmUp)
	if err := on.connectAdmin(); err != nil {
		return nil, err
	}
	defer on.client.Close()

	if err := awaitBrokers(ctx, on.admin); err != nil {
		return nil, err
	}
	return on.raceWarm(ctx, phases)
}

// raceWarm lets the JVMs compile their code for plain records, transactions and Debezium, and then runs the phases.
func (b *bench) raceWarm(ctx context.Context, phases []peerPhase) (_ []peerResult, err error) {
	peers, err := b.selectedPeers(ctx, replicatedPeers)
	if err != nil {
		return nil, err
	}
	defer func() { err = errors.Join(err, closePeers(peers)) }()

	var warming []peer
	for i, p := range peers {
		if i == 0 || p.id == exactlyOnce || p.close != nil {
			warming = append(warming, p)
		}
	}

	trial := sized((*database).peerLatency, 0, replicatedWarmUpFactor*b.duration, slices.Max(b.rates))
	if _, err := b.alternate(ctx, warming, []peerPhase{{name: "warm-up", rounds: 1, measure: trial}}); err != nil {
		return nil, err
	}
	return b.alternate(ctx, peers, phases)
}
