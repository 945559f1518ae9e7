package main

import (
	"context"
	"errors"
	"fmt"
	"path/filepath"
)

const (
	memoryBacklog = 10 // multiple of --rows in the sections that measure memory
	// defaultMemoryLimit is the limit of a process without RELAY_MEMORY_LIMIT, in bytes.
	defaultMemoryLimit = 72 << 20
)

func (b *bench) messageMemory(ctx context.Context) error {
	return b.verifyMemory(ctx, b.messageRelay(), "messages", perTransaction)
}

func (b *bench) transactionMemory(ctx context.Context) error {
	all, err := b.selectedPeers(ctx, []string{"walrelay", "keep"})
	if err != nil {
		return err
	}
	if len(all) == 0 {
		return errors.New("--peers must include walrelay or keep")
	}

	var errs []error
	for _, p := range all {
		errs = append(errs, b.verifyMemory(ctx, p, "rows in one transaction, "+p.name, memoryBacklog*b.rows))
	}
	return errors.Join(errs...)
}

// verifyMemory verifies that the relay stays within its default memory limit on a large backlog.
func (b *bench) verifyMemory(ctx context.Context, relay peer, what string, perTransaction int) error {
	ctx, cancel := context.WithTimeout(ctx, 3*drainLimit) // includes writing the backlog
	defer cancel()
	b.trials++
	d, err := b.database(ctx, fmt.Sprint("memory_", b.trials))
	if err != nil {
		return err
	}

	d.messages = relay.messages
	events := memoryBacklog * b.rows
	if b.profile != "" {
		relay.launch.self = []string{profileCommand, filepath.Join(b.profile, relay.id+".pprof")}
	}

	var r peerResult
	if err := errors.Join(d.drainBacklog(ctx, relay, events, perTransaction, &r), d.close()); err != nil {
		return err
	}

	for _, s := range r.Series {
		b.result.record(fmt.Sprintf("%d %s: %s", events, what, s.Name), s.Values[0], s.Unit)
	}
	if peak := r.values(peakFigure)[0]; peak > mib(defaultMemoryLimit) && b.profile == "" { // the profiled relay is another program
		return fmt.Errorf("%s: the peak RSS of %.1f MiB exceeds the default RELAY_MEMORY_LIMIT", relay.name, peak)
	}
	return nil
}
