package main

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"time"
)

// samples formats the result for benchstat, one line per measurement.
func (r *result) samples() string {
	var out strings.Builder
	out.WriteString("Unit rows/s better=higher\nUnit settled/s better=higher\n")
	line := func(values []any, name ...string) {
		for i, part := range name {
			name[i] = strings.ReplaceAll(strings.ReplaceAll(part, "/", "-"), " ", "_")
		}

		fmt.Fprintf(&out, "Benchmark%s 1", strings.Join(name, "/"))
		for i := 0; i < len(values); i += 2 {
			if v := values[i].(float64); v != 0 {
				fmt.Fprintf(&out, " %g %s", v, values[i+1])
			}
		}
		out.WriteByte('\n')
	}

	for _, drains := range []struct {
		name string
		all  []drainResult
	}{
		{"Drain", r.Drains}, {"Poison", r.Poisoned},
	} {
		for _, f := range drains.all {
			line([]any{f.Rate, "rows/s", f.Settled, "settled/s", f.CPU, "cpu-µs/row", mib(f.Peak), "peak-MiB"}, drains.name, f.What, f.Socket)
		}
	}

	for _, l := range r.Latencies {
		line([]any{l.Relay.P50, "p50-ms", l.Relay.P99, "p99-ms", l.CPU, "cpu-µs/event"}, "Latency", l.What, fmt.Sprint(l.Rate, " a second"))
	}
	return out.String()
}

// saveHistory appends the samples to the current commit's file and runs benchstat against the
// previously measured commit.
func (b *bench) saveHistory(ctx context.Context) error {
	samples := b.result.samples()
	if !strings.Contains(samples, "\nBenchmark") {
		return nil // some sections, such as audit, have no samples
	}
	if err := os.MkdirAll(b.history, 0o755); err != nil {
		return fmt.Errorf("save the results: %w", err)
	}

	own := filepath.Join(b.history, b.result.Commit+".txt")
	before, err := newest(b.history, own)
	if err != nil {
		return err
	}

	f, err := os.OpenFile(own, os.O_CREATE|os.O_APPEND|os.O_WRONLY, 0o644)
	if err != nil {
		return fmt.Errorf("save the results: %w", err)
	}

	_, err = f.WriteString(samples)
	err = errors.Join(err, f.Close())
	if err != nil {
		return fmt.Errorf("save the results: %w", err)
	}
	if before == "" {
		fmt.Fprintf(b.out, "\nResults saved in %s for comparison with the next commit.\n", own)
		return nil
	}

	cmd := exec.CommandContext(ctx, "go", "tool", "benchstat", label(before), label(own))
	fmt.Fprintf(b.out, "\n%s\n", strings.Join(cmd.Args, " "))
	cmd.Stdout = b.out
	cmd.Stderr = os.Stderr
	if err := cmd.Run(); err != nil {
		return fmt.Errorf("compare with the previous commit: %w", err)
	}
	return nil
}

// label returns a benchstat argument that labels a file with its commit.
func label(path string) string {
	return strings.TrimSuffix(filepath.Base(path), ".txt") + "=" + path
}

// newest returns the most recently written file other than own, or "" if there is none.
func newest(folder, own string) (path string, err error) {
	all, err := filepath.Glob(filepath.Join(folder, "*.txt"))
	if err != nil {
		return "", fmt.Errorf("find earlier results: %w", err)
	}

	var last time.Time
	for _, p := range all {
		info, err := os.Stat(p)
		if err != nil {
			return "", fmt.Errorf("find earlier results: %w", err)
		}
		if p != own && info.ModTime().After(last) {
			path = p
			last = info.ModTime()
		}
	}
	return path, nil
}
