package main

import (
	"context"
	"encoding/json"
	"errors"
	"flag"
	"fmt"
	"os"
	"regexp"
	"runtime"
	"slices"
	"strings"
	"time"

	"walrelay/internal/localdev/child"
)

const (
	figuresCommand = "figures" // subcommand that measures and writes the published figures
	figuresFile    = "test/bench/figures.json"
)

// figures holds the saved results from which the pages are rendered.
type figures struct {
	At         string `json:"at"`
	Commit     string `json:"commit"`
	Machine    string `json:"machine"`
	Go         string `json:"go"`
	PostgreSQL string `json:"postgresql"`
	Kafka      string `json:"kafka"`

	Sizes   figureSizes             `json:"sizes"`
	Resumed bool                    `json:"resumed,omitempty"`
	Parts   map[string][]peerResult `json:"parts"` // only those that succeeded

	// ClusterCommit is set if the replicated cluster was measured again at a later commit.
	ClusterCommit string `json:"cluster_commit,omitempty"`
}

func loadFigures(path string) (f figures, err error) {
	text, err := os.ReadFile(path)
	if err == nil {
		err = json.Unmarshal(text, &f)
	}
	if err != nil {
		return f, fmt.Errorf("read the results of make figures: %w", err)
	}
	return f, nil
}

// makeFigures runs the subcommand. The working directory must be the root of the repository.
func makeFigures(args []string) error {
	o, err := parseFlags(nil)
	if err != nil {
		return err
	}

	o.warmUp = time.Second
	f := figures{Parts: map[string][]peerResult{}}
	flags := flag.NewFlagSet(figuresCommand, flag.ExitOnError)
	render := flags.Bool("render", false, "measure nothing, and write the pages from "+figuresFile)
	resume := flags.Bool("resume", false, "measure only the parts that a failed run of this commit has not saved, with that run's sizes")
	cluster := flags.Bool("cluster", false, "measure only the replicated cluster again, on the machine of the saved results")
	within := flags.Duration("within", 45*time.Minute, "omit later rounds in order to finish in about this time")
	flags.IntVar(&o.rounds, "rounds", 3, "number of alternating rounds")
	flags.IntVar(&f.Sizes.Rows, "rows", 100_000, "rows of a backlog")
	flags.IntVar(&f.Sizes.BusyRows, "busy-rows", 3_000_000, "rows of the bulk job")
	flags.IntVar(&f.Sizes.Seconds, "seconds", 10, "length of the main measurement of latency; the others are proportional")
	_ = flags.Parse(args) // exits on an error
	if o.rounds < 1 || f.Sizes.Rows < 1000 || f.Sizes.BusyRows < 1000 || f.Sizes.Seconds < 1 || flags.NArg() > 0 {
		return errors.New("invalid arguments: need --rounds >= 1, --rows >= 1000, --busy-rows >= 1000, --seconds >= 1 and no positional arguments")
	}

	f.Sizes.ClusterSeconds = clusterWindowFactor * f.Sizes.Seconds
	if *render || *resume || *cluster {
		f, err = loadFigures(figuresFile)
		if err != nil {
			return err
		}
	}
	if *resume {
		// The saved results themselves make the working tree dirty.
		if now := commit(context.Background()); strings.TrimSuffix(now, "-dirty") != strings.TrimSuffix(f.Commit, "-dirty") {
			return fmt.Errorf("cannot resume at commit %s, because the saved results are from %s", now, f.Commit)
		}
	}
	if *cluster {
		if now := hardware(); now != f.Machine {
			return fmt.Errorf("the saved results are from %s, and this is %s: run make figures without --cluster", f.Machine, now)
		}
		f.ClusterCommit = commit(context.Background())
		delete(f.Parts, replicatedPart)
	}
	if !*render {
		if err := run(o, os.Stdout, func(b *bench, ctx context.Context) error { return b.measureFigures(ctx, &f, *within) }); err != nil {
			return err
		}
	}

	files, err := f.render(".")
	for path, text := range files {
		err = errors.Join(err, os.WriteFile(path, []byte(text), 0o644))
	}
	return err
}

// measureFigures measures the parts that f lacks, and saves f after each. Those on one broker share a JVM for Debezium.
func (b *bench) measureFigures(ctx context.Context, f *figures, within time.Duration) (err error) {
	all, err := b.selectedPeers(ctx, figurePeers)
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, closePeers(all)) }()
	if len(all) < len(figurePeers) {
		return errors.New("the figures need Apache Kafka and Debezium: install Java and Maven")
	}

	warmUps := f.Sizes.warmUps()
	switch {
	case f.ClusterCommit != "":
		warmUps = nil // the cluster has its own
	case len(f.Parts) > 0:
		f.Resumed = true
	default:
		f.At = b.result.At
		f.Commit = b.result.Commit
		f.Machine = hardware()
		f.Go = runtime.Version()
		f.PostgreSQL = b.result.PostgreSQL
		f.Kafka = b.result.Kafka
	}

	trialLimit := max(2*time.Minute, within/8)
	b.rows = f.Sizes.Rows
	b.busyRows = f.Sizes.BusyRows
	b.duration = f.Sizes.window()
	b.rates = []int{replicatedRate, lowRate}
	for _, part := range warmUps {
		if _, err := b.measurePart(ctx, part, all, drainLimit); err != nil {
			return err
		}
	}

	var failed []error
	after := func(share float64) time.Time { return b.began.Add(time.Duration(share * float64(within))) }
	for _, part := range f.Sizes.parts(b.rounds, after) {
		if f.Parts[part.name] != nil {
			continue
		}

		results, err := b.measurePart(ctx, part, all, trialLimit)
		if err == nil {
			f.Parts[part.name] = results
			err = writeJSON(figuresFile, *f)
		}
		if err != nil {
			failed = append(failed, fmt.Errorf("%s: %w", part.name, err))
		}
		if ctx.Err() != nil {
			break
		}
	}

	b.logf("%d parts are measured, and %d have failed", len(f.Parts), len(failed))
	if len(failed) > 0 && len(f.Parts) > 0 {
		failed = append(failed, errors.New("the pages are unchanged: run make figures ARGS=--resume to measure the missing parts"))
	}
	return errors.Join(failed...)
}

func (b *bench) measurePart(ctx context.Context, part figurePart, all []peer, limit time.Duration) ([]peerResult, error) {
	b.logf("== %s", part.name)
	// A trial that hangs must not use up the time of the others.
	for i := range part.phases {
		part.phases[i].trialLimit = limit
	}

	// Autovacuum would add its cost to some trials only.
	if err := execute(ctx, b.pg.SocketURL("postgres"), "ALTER SYSTEM SET autovacuum = off", "SELECT pg_reload_conf()"); err != nil {
		return nil, err
	}
	if part.name == replicatedPart {
		// Debezium needs a new JVM for the other cluster.
		if err := closePeers(all); err != nil {
			return nil, err
		}
		return b.raceReplicated(ctx, part.phases)
	}

	var peers []peer
	for _, id := range part.peers {
		p := all[slices.IndexFunc(all, func(p peer) bool { return p.id == id })]
		p.drainOnly = false
		peers = append(peers, p)
	}

	if part.name == busyPart {
		return b.alternateBusy(ctx, peers, part.phases)
	}
	return b.alternate(ctx, peers, part.phases)
}

// hardware describes the machine, with the model of its processor if Linux reports that.
func hardware() string {
	info, _ := os.ReadFile("/proc/cpuinfo")
	if model := regexp.MustCompile(`model name\s*: (.+)`).FindSubmatch(info); model != nil {
		return string(model[1]) + ", " + child.Machine()
	}
	return child.Machine()
}
