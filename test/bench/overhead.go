package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"strconv"
	"time"

	"golang.org/x/sync/errgroup"

	"walrelay/internal/app/localdev"
)

const (
	monitoringOff = "monitoring off"
	monitoringOn  = "monitoring on"

	scrapeEvery = time.Second // far more often than Prometheus typically scrapes
)

// overhead drains one backlog alternately with and without monitoring and maintenance.
func (b *bench) overhead(ctx context.Context) (err error) {
	d, err := b.database(ctx, "watched")
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, d.close()) }()
	trials := 2*b.rounds + 1
	if err := d.backlog(ctx, trials); err != nil {
		return err
	}
	var all []drainResult
	for n := range trials {
		run := func() (drainResult, error) { return d.redrain(ctx, n, "HTTP_ADDR=off", "RELAY_SWEEP_INTERVAL=0s") }
		what := monitoringOff
		if n%2 == 1 {
			run, what = func() (drainResult, error) { return d.scraped(ctx, n) }, monitoringOn
		}
		f, err := run()
		if err != nil {
			return fmt.Errorf("%s: %w", what, err)
		}
		f.What = what
		d.logDrain(f)
		all = append(all, f)
	}
	compareBy(all, monitoringOff, func(f drainResult) float64 { return f.Settled })
	b.result.Overhead = all
	b.result.recordRatios("drain with monitoring on ÷ off, until marked", all, monitoringOn)
	return nil
}

// scraped measures catch-up while the metrics and the status page are scraped.
func (d *database) scraped(ctx context.Context, slotNumber int) (f drainResult, err error) {
	free, err := localdev.FreePorts(1)
	if err != nil {
		return f, err
	}
	addr := net.JoinHostPort("127.0.0.1", strconv.Itoa(free[0]))
	scraping, stop := context.WithCancel(ctx)
	var scraper errgroup.Group
	scraper.Go(func() error {
		for sleepUntil(scraping, time.Now().Add(scrapeEvery)) == nil {
			for _, path := range []string{"/metrics", "/status.json"} {
				if res, err := http.Get("http://" + addr + path); err == nil { // fails during startup and shutdown
					_, _ = io.Copy(io.Discard, res.Body)
					res.Body.Close()
				}
			}
		}
		return nil
	})
	f, err = d.redrain(ctx, slotNumber, "HTTP_ADDR="+addr, "RELAY_SWEEP_INTERVAL=10s", "OUTBOX_RETENTION=720h", "LOG_LEVEL=debug", "LOG_FORMAT=json")
	stop()
	return f, errors.Join(err, scraper.Wait())
}
