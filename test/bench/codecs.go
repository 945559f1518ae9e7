package main

import (
	"context"
	"fmt"
	"slices"
)

// Both add about 10 kB to the payload of event number n.
const (
	orderLinesSQL = ` || (SELECT jsonb_build_object('lines', jsonb_agg(jsonb_build_object('article', md5((n * line % 5000)::text), 'quantity', line % 7,
		'price', n * line % 10000 / 100.0::float8, 'currency', 'EUR'))) FROM generate_series(1, 100) line)`
	// JSON cannot hold arbitrary bytes, so an encrypted payload is Base64.
	encryptedSQL = ` || (SELECT jsonb_build_object('encrypted', encode(string_agg(sha512((n || '-' || part)::bytea), ''), 'base64'))
		FROM generate_series(1, 112) part)`
)

// codecs compares the values of KAFKA_COMPRESSION with small, large and incompressible events.
func (b *bench) codecs(ctx context.Context) error {
	var all []peer
	for _, codec := range []string{"auto", "snappy", "gzip", "none"} {
		setting := "KAFKA_COMPRESSION=" + codec
		all = append(all, peer{id: codec, name: codec, version: b.relayVersion(), settings: setting, after: "mark", launch: launch{env: []string{setting}}})
	}

	drain := func(name, padding string, rows int) peerPhase {
		return peerPhase{name: "catch-up", prefix: name + ": ", rounds: b.rounds, warmUp: padding == "", drains: true,
			measure: func(d *database, ctx context.Context, p peer, r *peerResult) error {
				d.padding = padding
				return d.drainBacklog(ctx, p, rows, d.transactionRows, r)
			}}
	}

	results, err := b.race(ctx, all, b.selectedPhases([]peerPhase{
		drain("small", "", b.rows),
		drain("large", orderLinesSQL, b.rows/largeBacklogDivisor),
		drain("encrypted", encryptedSQL, b.rows/largeBacklogDivisor),
		{name: "latency", rounds: b.rounds, warmUp: true, measure: sized((*database).peerLatency, b.rows, b.duration, slices.Min(b.rates))},
	}))
	b.result.Peers = append(b.result.Peers, results...)
	return err
}

// recordStoredBytes records the size of the topic on the broker's disk.
func (d *database) recordStoredBytes(ctx context.Context, topic string, events int, r *peerResult) error {
	brokers, err := d.admin.DescribeAllLogDirs(ctx, nil)
	if err != nil {
		return fmt.Errorf("query the size of %s: %w", topic, err)
	}

	var size int64
	for _, dirs := range brokers {
		for _, dir := range dirs {
			for _, partition := range dir.Topics[topic] {
				size += partition.Size
			}
		}
	}
	r.record("stored by Kafka", float64(size)/float64(events), "bytes/event")
	return nil
}
