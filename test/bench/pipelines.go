package main

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"time"

	"golang.org/x/sync/errgroup"

	"walrelay/config"
	"walrelay/internal/localdev/child"
)

const (
	pipelineCount = 12
	pipelineRate  = 50 // events per second in each database
)

// pipelines compares one process for many databases with a process for each.
func (b *bench) pipelines(ctx context.Context) (err error) {
	var all []*database
	var separate []launch
	var names []string
	together := launch{name: "pipelines", slot: "unused", after: "mark"}
	for i := range pipelineCount {
		d, createErr := b.database(ctx, fmt.Sprintf("pipeline%d", i))
		if createErr != nil {
			return createErr
		}
		defer func() { err = errors.Join(err, d.close()) }()

		r := launch{name: d.name, url: d.url(), slot: d.slot("s"), after: "mark"}
		if err := errors.Join(d.slots(ctx, "s"), d.topic(ctx, d.pipelineTopic())); err != nil {
			return err
		}
		defer d.deleteTopics(d.pipelineTopic())

		all = append(all, d)
		separate = append(separate, r)
		names = append(names, d.name)
		for _, assignment := range []string{"DATABASE_URL=" + r.url, "REPLICATION_SLOT=" + r.slot, "ROUTER_SERVICE=" + r.service()} {
			together.env = append(together.env, config.Override(d.name, assignment))
		}
	}

	together.env = append(together.env, "RELAY_PIPELINES="+strings.Join(names, ","))
	for range b.rounds {
		if err := b.measurePipelines(ctx, "one process", all, together); err != nil {
			return err
		}
		if err := b.measurePipelines(ctx, "a process each", all, separate...); err != nil {
			return err
		}
	}
	return nil
}

func (d *database) pipelineTopic() string {
	return launch{slot: d.slot("s")}.service() + ".order.created"
}

func (b *bench) measurePipelines(ctx context.Context, label string, all []*database, launches ...launch) error {
	ctx, cancel := context.WithTimeout(ctx, b.warmUp+b.duration+arriveWait)
	defer cancel()
	var processes []*process
	for _, r := range launches {
		p, err := b.start(ctx, r)
		if err != nil {
			return err
		}
		defer p.Kill()
		processes = append(processes, p)
	}

	for i, d := range all {
		if err := d.awaitRelay(ctx, launch{slot: d.slot("s")}, processes[i%len(processes)]); err != nil {
			return err
		}
	}

	p50, err := b.medianLatency(ctx, all)
	if err != nil {
		return err
	}

	var memory int64
	for _, p := range processes {
		peak, err := child.Peak(p.Pid())
		if err := errors.Join(err, p.stop()); err != nil {
			return err
		}
		memory += peak
	}

	label = fmt.Sprintf("%d databases, %s: ", len(all), label)
	b.result.record(label+"p50", p50, "ms")
	b.result.record(label+"peak RSS", float64(memory)/(1<<20), "MiB")
	return nil
}

// medianLatency commits to the databases in turn, and returns the median of their median latencies.
func (b *bench) medianLatency(ctx context.Context, all []*database) (ms float64, err error) {
	var topics []string
	for _, d := range all {
		topics = append(topics, d.pipelineTopic())
	}

	ends, err := b.admin.ListEndOffsets(ctx, topics...)
	if err != nil {
		return 0, fmt.Errorf("list end offsets: %w", err)
	}

	events := make(map[string]*timings)
	began := time.Now()
	var writing, consuming errgroup.Group
	for i, d := range all {
		offset := time.Duration(i) * time.Second / time.Duration(pipelineRate*len(all))
		own := newTimings(began.Add(offset), int((b.warmUp+b.duration).Seconds()*pipelineRate))
		events[topics[i]] = own

		writing.Go(func() error {
			err := d.commitAll(ctx, own, pipelineRate, 1)
			for err == nil && own.missing.Load() > 0 {
				err = sleepUntil(ctx, time.Now().Add(sampleInterval))
			}
			return err
		})
	}

	arrived, stopConsumer := context.WithCancel(ctx)
	consuming.Go(func() error { return consume(arrived, b.broker.Addr(), ends, events) })
	err = writing.Wait()
	stopConsumer()

	var medians []float64
	for _, own := range events {
		medians = append(medians, own.summary(int(b.warmUp.Seconds()*pipelineRate)).P50)
	}
	return median(medians), errors.Join(err, consuming.Wait())
}
