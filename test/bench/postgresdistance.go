package main

import (
	"context"
	"errors"
	"fmt"
	"net/url"
	"slices"
	"time"

	"walrelay/test/harness/delay"
)

const (
	postgresRoundTrip = 70 * time.Millisecond

	// startupRoundTrip dominates processing time, but is too short for keepalive pings to interfere.
	startupRoundTrip = 300 * time.Millisecond
)

// postgresDistance compares catch-up through a proxy with and without delay.
func (b *bench) postgresDistance(ctx context.Context) error {
	proxy, err := delay.Listen()
	if err != nil {
		return err
	}
	defer proxy.Close()

	order := []time.Duration{0, postgresRoundTrip}
	for round := range b.rounds {
		found := map[time.Duration]drainResult{}
		for i, roundTrip := range order {
			proxy.SetRoundTrip(roundTrip)
			err := b.withBacklog(ctx, fmt.Sprintf("distant_%d_%d", round, i), shape{}, func(d *database) error {
				through, err := d.urlThrough(proxy)
				if err == nil {
					found[roundTrip], err = d.markBacklog(ctx, fmt.Sprintf("PostgreSQL %v away", roundTrip), trial{env: []string{"DATABASE_URL=" + through}})
				}
				return err
			})
			if err != nil {
				return err
			}
		}

		far := found[postgresRoundTrip]
		near := found[0]
		b.result.record("until published, distant PostgreSQL ÷ loopback", far.Rate/near.Rate, "")
		b.result.record("until marked, distant PostgreSQL ÷ loopback", far.Settled/near.Settled, "")
		slices.Reverse(order)
	}

	d, err := b.database(ctx, "startup")
	if err != nil {
		return err
	}
	return errors.Join(d.countStartupRoundTrips(ctx, proxy), d.close())
}

func (d *database) urlThrough(proxy *delay.Proxy) (string, error) {
	u, err := url.Parse(d.url())
	if err != nil {
		return "", err
	}
	proxy.To(u.Host)
	u.Host = proxy.Addr()
	return u.String(), nil
}

// countStartupRoundTrips restarts a relay with one pending event, without and with delay. The
// difference gives the consecutive round trips, apart from TCP, TLS and password handshakes.
func (d *database) countStartupRoundTrips(ctx context.Context, proxy *delay.Proxy) error {
	ctx, cancel := context.WithTimeout(ctx, drainLimit)
	defer cancel()
	through, err := d.urlThrough(proxy)
	if err == nil {
		err = execute(ctx, d.adminURL(), "SELECT pg_create_logical_replication_slot('walrelay', 'pgoutput')")
	}
	if err != nil {
		return err
	}

	r := launch{url: through, slot: "walrelay", after: "mark"} // resolving default names takes queries
	took := map[time.Duration]time.Duration{}
	for i, roundTrip := range []time.Duration{0, 0, startupRoundTrip} { // the first start creates the state
		if _, err := d.conn.Exec(ctx, insert("1", "1", overrides{})); err != nil {
			return err
		}

		proxy.SetRoundTrip(roundTrip)
		p, err := d.start(ctx, r)
		if err != nil {
			return err
		}

		s, err := d.follow(ctx, p, int64(i+1))
		proxy.SetRoundTrip(0)
		if err := errors.Join(err, p.stop()); err != nil {
			return err
		}
		took[roundTrip] = s.last.at.Sub(p.started)
		r.name = "restarted"
	}
	d.result.record("PostgreSQL round trips before the first event", float64((took[startupRoundTrip]-took[0]).Round(startupRoundTrip)/startupRoundTrip), "")
	return nil
}
