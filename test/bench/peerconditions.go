package main

import (
	"context"
	"crypto/rand"
	"encoding/hex"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/jackc/pgx/v5"

	"walrelay/test/harness/delay"
)

const (
	largeEventsPhase = "large-events"
	oldSnapshotPhase = "old-snapshot"
	uuidPhase        = "uuid-ids"
	hotPhase         = "hot-layout"
	distantPhase     = "distant"

	distantRoundTrip = 20 * time.Millisecond

	// paddingBytes of hexadecimal digits, which hardly compress, make an event of 300 bytes one of 10 kB.
	paddingBytes = 9_696

	// largeBacklogDivisor reduces --rows for a backlog of 10 kB events.
	largeBacklogDivisor = 10
)

// conditionPhases repeat the speed phases with 10 kB events, and under an old snapshot. They repeat only the
// catch-up with other tables, and with a distant PostgreSQL.
func (b *bench) conditionPhases() []peerPhase {
	const large, old = "10 kB events: ", "old snapshot: "
	return []peerPhase{
		{name: largeEventsPhase, prefix: large, measure: (*database).largeDrain, rounds: b.rounds, warmUp: true, drains: true},
		{name: largeEventsPhase, prefix: large, measure: (*database).largeLatency, rounds: b.rounds, warmUp: true},
		{name: oldSnapshotPhase, prefix: old, measure: underSnapshot((*database).peerDrain), rounds: b.rounds, warmUp: true, drains: true},
		{name: oldSnapshotPhase, prefix: old, measure: underSnapshot((*database).agedLatency), rounds: b.rounds, warmUp: true},
		{name: uuidPhase, prefix: "UUID ids: ", measure: (*database).peerDrain, rounds: b.rounds, warmUp: true, drains: true, shape: shape{uuid: true}},
		{name: hotPhase, prefix: "HOT layout: ", measure: (*database).peerDrain, rounds: b.rounds, warmUp: true, drains: true, shape: shape{hot: true}},
		{name: distantPhase, prefix: "distant PostgreSQL: ", measure: (*database).distantDrain, rounds: b.rounds, warmUp: true, drains: true},
	}
}

// distantDrain is peerDrain with a round trip of distantRoundTrip between the peer and PostgreSQL.
func (d *database) distantDrain(ctx context.Context, p peer, r *peerResult) (err error) {
	d.proxy, err = delay.Listen()
	if err != nil {
		return err
	}
	defer d.proxy.Close()

	d.proxy.SetRoundTrip(distantRoundTrip)
	return d.peerDrain(ctx, p, r)
}

// paddingSQL adds a field of paddingBytes to the payload of event number n.
func paddingSQL() string {
	return fmt.Sprintf(" || (SELECT jsonb_build_object('padding', left(string_agg(encode(sha512((n || '-' || part)::bytea), 'hex'), ''), %d))"+
		" FROM generate_series(0, %d) part)", paddingBytes, paddingBytes/128)
}

// padded adds a field of paddingBytes to a JSON object.
func padded(object []byte) []byte {
	noise := make([]byte, paddingBytes/2)
	rand.Read(noise)
	return fmt.Appendf(nil, `{"padding": "%s", %s`, hex.EncodeToString(noise), object[1:])
}

func (d *database) largeDrain(ctx context.Context, p peer, r *peerResult) error {
	d.padding = paddingSQL()
	return d.drainBacklog(ctx, p, d.rows/largeBacklogDivisor, d.transactionRows, r)
}

// largeLatency measures only the lowest of --rates, because a higher one mostly measures the disk.
func (d *database) largeLatency(ctx context.Context, p peer, r *peerResult) (err error) {
	d.large = true
	proc, _, err := d.startPeer(ctx, p)
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, d.stopPeer(proc)) }()
	return d.latencyAtRates(ctx, p, proc, []int{slices.Min(d.rates)}, r)
}

// underSnapshot runs a trial while another session holds a snapshot, as pg_dump does. PostgreSQL can
// then remove no row version that the trial leaves behind.
func underSnapshot(trial peerTrial) peerTrial {
	return func(d *database, ctx context.Context, p peer, r *peerResult) error {
		conn, err := pgx.Connect(ctx, d.adminURL())
		if err != nil {
			return fmt.Errorf("connect to hold a snapshot: %w", err)
		}
		defer conn.Close(context.WithoutCancel(ctx))
		if _, err := conn.Exec(ctx, "BEGIN ISOLATION LEVEL REPEATABLE READ READ ONLY; SELECT 1"); err != nil {
			return fmt.Errorf("take a snapshot: %w", err)
		}
		if err := trial(d, ctx, p, r); err != nil {
			return err
		}
		if _, err := conn.Exec(ctx, "COMMIT"); err != nil {
			return fmt.Errorf("the snapshot did not last: %w", err)
		}
		return nil
	}
}

// agedLatency is peerLatency after the peer has published --rows events.
func (d *database) agedLatency(ctx context.Context, p peer, r *peerResult) (err error) {
	proc, _, err := d.startPeer(ctx, p)
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, d.stopPeer(proc)) }()
	if err := d.fill(ctx, d.rows, d.transactionRows, overrides{}); err != nil {
		return err
	}
	if _, err := d.follow(ctx, proc, int64(d.rows)); err != nil {
		return err
	}
	if p.after == "mark" {
		if _, err := d.awaitAllMarked(ctx, d.rows); err != nil {
			return err
		}
	}

	// A peer's updates may precede or follow the checkpoint of fill, which changes the full-page writes that follow.
	if _, err := d.conn.Exec(ctx, "CHECKPOINT"); err != nil {
		return err
	}
	return d.latencyAtRates(ctx, p, proc, d.rates, r)
}
