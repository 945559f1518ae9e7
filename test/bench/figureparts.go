package main

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"
)

// The keys of figures.Parts.
const (
	latencyPart    = "latency"
	catchUpPart    = "catch-up"
	singlesPart    = "single-events"
	sizingPart     = "sizing"
	busyPart       = "busy"
	largePart      = "large-events"
	snapshotPart   = "old-snapshot"
	replicatedPart = "replicated"
)

const (
	lowRate, highRate = 200, 2000 // events per second
	replicatedRate    = 100       // leaves the machine unsaturated with three brokers, also for Debezium

	// Debezium first publishes warmUpBacklogs of warmUpFactor times the usual size.
	warmUpBacklogs, warmUpFactor = 2, 2

	// The broker first commits transactions for this many times the length of the main measurement.
	transactionWarmUpFactor = 9

	// figureSizes.ClusterSeconds is this many times the length of the main measurement.
	clusterWindowFactor = 3
)

var (
	comparedPeers = []string{"walrelay", "debezium-tuned", "worker"}
	latencyPeers  = slices.Concat(comparedPeers, []string{"keep", messagesPeer, exactlyOnce, polling})
	figurePeers   = slices.Concat(latencyPeers, []string{"delete"})
	sizingRates   = []int{1000, 5000, 10_000}
)

// figureSizes determines the amount of work in each trial.
type figureSizes struct {
	Rows     int `json:"rows"`
	BusyRows int `json:"busy_rows"`
	Seconds  int `json:"seconds"`

	// ClusterSeconds applies to the replicated cluster at its higher rate, where a single pause would decide the p99 of a shorter round.
	ClusterSeconds int `json:"cluster_seconds"`
}

func (s figureSizes) window() time.Duration       { return time.Duration(s.Seconds) * time.Second }
func (s figureSizes) shortWindow() time.Duration  { return s.window() / 2 }
func (s figureSizes) sizingWindow() time.Duration { return s.window() * 3 / 2 }
func (s figureSizes) snapshotRows() int           { return s.Rows / 2 }

func (s figureSizes) clusterWindow() time.Duration {
	return time.Duration(s.ClusterSeconds) * time.Second
}
func (s figureSizes) transactionWarmUp() time.Duration { return s.window() * transactionWarmUpFactor }

// figurePart is a group of phases whose results are saved together.
type figurePart struct {
	name   string
	peers  []string
	phases []peerPhase
}

// warmUps let the JVMs of Debezium and the broker compile their code for a backlog, single events and transactions.
func (s figureSizes) warmUps() []figurePart {
	return []figurePart{
		{"warm-up of Debezium", []string{"debezium-tuned"}, []peerPhase{
			{name: "backlog", rounds: warmUpBacklogs, measure: sized((*database).peerDrain, warmUpFactor*s.Rows, 0)},
			{name: "latency", rounds: 1, measure: sized((*database).peerLatency, 0, s.window(), highRate, highRate, lowRate)},
		}},
		{"warm-up of transactions", []string{exactlyOnce}, []peerPhase{
			{name: "latency", rounds: 1, measure: sized((*database).peerLatency, 0, s.transactionWarmUp(), lowRate)},
		}},
	}
}

// parts lists what is published. after returns the time at which a share of the whole run has passed.
// The first three parts have the most slack, so a slow machine loses rounds of the others first.
func (s figureSizes) parts(rounds int, after func(share float64) time.Time) []figurePart {
	phase := func(name string, share float64, trial peerTrial) peerPhase {
		return peerPhase{name: name, rounds: rounds, deadline: after(share), measure: trial}
	}

	var sizing []peerPhase
	for _, rate := range sizingRates {
		sizing = append(sizing, peerPhase{name: "steady load", prefix: ratePrefix(rate), rounds: 1, measure: sized(holdRate(rate), 0, s.sizingWindow())})
	}

	largeDrain := phase("catch-up", 0.58, (*database).largeDrain)
	largeDrain.warmUp = true
	return []figurePart{
		{latencyPart, latencyPeers, []peerPhase{phase("latency", 0.27, s.latencyTrial)}},
		{catchUpPart, figurePeers, []peerPhase{phase("catch-up", 0.38, (*database).peerDrain)}},
		{singlesPart, comparedPeers, []peerPhase{phase("catch-up", 0.46, (*database).singlesDrain)}},
		{sizingPart, []string{"walrelay"}, sizing},
		{busyPart, slices.Concat(comparedPeers, []string{polling}), []peerPhase{phase("insert", 0.55, bulkInsert().trial)}},
		// Debezium's heap grows with large events, so they follow the parts that report its memory for small ones.
		{largePart, comparedPeers, []peerPhase{largeDrain, phase("latency", 0.60, sized((*database).largeLatency, 0, s.shortWindow(), lowRate))}},
		{snapshotPart, comparedPeers, []peerPhase{
			phase("latency", 0.63, sized(underSnapshot((*database).agedLatency), s.snapshotRows(), s.shortWindow(), lowRate)),
		}},
		{replicatedPart, replicatedPeers, []peerPhase{phase("latency", 1, s.clusterTrial)}},
	}
}

// singlesDrain is peerDrain with one event in each transaction, as most services write them.
func (d *database) singlesDrain(ctx context.Context, p peer, r *peerResult) error {
	return d.drainBacklog(ctx, p, d.rows, 1, r)
}

func ratePrefix(rate int) string { return fmt.Sprintf("%d events/s: ", rate) }

// sized runs a trial with other values for --rows, --for and --rates.
func sized(trial peerTrial, rows int, window time.Duration, rates ...int) peerTrial {
	return func(d *database, ctx context.Context, p peer, r *peerResult) error {
		defer func(o options) { d.options = o }(d.options)
		d.rows = rows
		d.duration = window
		d.rates = rates
		return trial(d, ctx, p, r)
	}
}

// latencyTrial measures the compared programs at both rates, and walrelay's other modes at the low one.
// The low rate needs the longer window to accumulate enough CPU time.
func (s figureSizes) latencyTrial(d *database, ctx context.Context, p peer, r *peerResult) error {
	if !slices.Contains(comparedPeers, p.id) {
		return d.latencyUnderLoads(ctx, p, r, steadyLoad{lowRate, s.shortWindow()})
	}
	return d.latencyUnderLoads(ctx, p, r, steadyLoad{lowRate, s.window()}, steadyLoad{highRate, s.shortWindow()})
}

func (s figureSizes) clusterTrial(d *database, ctx context.Context, p peer, r *peerResult) error {
	return d.latencyUnderLoads(ctx, p, r, steadyLoad{replicatedRate, s.window()}, steadyLoad{lowRate, s.clusterWindow()})
}

// steadyLoad is a rate in events per second, and the time for which it is measured.
type steadyLoad struct {
	rate   int
	window time.Duration
}

// latencyUnderLoads starts a peer, and measures it under one load after the other.
func (d *database) latencyUnderLoads(ctx context.Context, p peer, r *peerResult, loads ...steadyLoad) (err error) {
	proc, _, err := d.startPeer(ctx, p)
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, d.stopPeer(proc)) }()

	defer func(o options) { d.options = o }(d.options)
	for _, load := range loads {
		d.duration = load.window
		if err := d.latencyAtRates(ctx, p, proc, []int{load.rate}, r); err != nil {
			return err
		}
	}
	return nil
}
