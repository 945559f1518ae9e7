// Bench measures walrelay's catch-up throughput, latency, CPU and memory use on this machine.
// Repeated measurements are reported as a median and a range.
//
//	go run ./test/bench
//	go run ./test/bench --only drain --rows 20000
//	go run ./test/bench --only peers --peers walrelay,worker --rounds 5
//	go run ./test/bench --only replicated --between 10ms --rates 200 --for 10s
//	go run ./test/bench --only tenants --tenants 100
//	go run ./test/bench --only messages --rounds 5 --rates 1000
//	go run ./test/bench --only busy --rounds 1 --workloads insert,restart --peers walrelay,polling
//	go run ./test/bench --only drill --drill-events 100000 --incidents retry,paused
//	go run ./test/bench figures --help
//
// It starts a temporary PostgreSQL (fsync on) and Kafka. Each measured program is a separate
// process, which connects with TLS and the minimal role.
package main

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"io"
	"os"
	"os/signal"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"time"
)

// options are the flags.
type options struct {
	rows     int
	duration time.Duration
	warmUp   time.Duration
	peerIDs  []string
	only     []string
	kafka    string
	socket   string
	json     string
	history  string

	profile  string
	prebuilt string // path of the walrelay binary; empty to build one
	versus   string // path of a second binary to compare it with
	rates    []int  // commits per second
	rounds   int
	between  time.Duration // round trip between the brokers of section "replicated"

	drillEvents []int
	incidents   []string
	drillEnv    string // relay settings in section "drill"

	tenantCounts []int // schemas in section "tenants"
	tenantCases  []string
	poolWorkers  []int // in the distant case of section "tenants"
	auditEvents  int   // events in section "audit"
	inboxEvents  int   // events in section "inbox"

	phases          []string // of the sections "peers" and "messages"
	transactionRows int      // of their backlog
	workloads       []string // of section "busy"
	busyRows        int      // that each of its statements changes
}

// section is one part of the run.
type section struct {
	name string
	what string
	run  func(*bench, context.Context) error
}

func sections() []section {
	return []section{
		{"drain", "a backlog with keep, mark and delete", (*bench).drain},
		{"marking", "marking a backlog, compared with a polling worker, a bare UPDATE and --versus", (*bench).marking},
		{"postgres-distance", "catch-up and startup with PostgreSQL 70 ms away", (*bench).postgresDistance},
		{"encodings", "catch-up as Avro and Protobuf, compared with plain JSON", (*bench).encodings},
		{"codecs", "catch-up and latency with KAFKA_COMPRESSION=auto, snappy, gzip and none", (*bench).codecs},
		{"audit", "walrelay audit, compared with only consuming the records", (*bench).audit},
		{"inbox", "the Go consumer's catch-up: a transaction per event, shared transactions, and a batch handler", (*bench).inbox},
		{"pipelines", "12 databases in one process, compared with 12 processes", (*bench).pipelines},
		{"tenants", "pooled tenant schemas: cost, latency, isolation, restarts, and the delay of a new one", (*bench).tenants},
		{"shards", "polling throughput and walsender CPU with RELAY_SHARDS", (*bench).shards},
		{"rejected", "a backlog in which the broker rejects one record in 10,000", (*bench).rejections},
		{"kafka-distance", "catch-up of 10 kB events with Kafka 70 ms and 300 ms away", (*bench).kafkaDistance},
		{sustainedSection, "the highest sustained rate, held for ten times --for (not run by default)", (*bench).sustained},
		{peersSection, "comparison with Debezium and a polling worker (not run by default)", (*bench).peers},
		{replicatedSection, "latency of the peers on three brokers with three replicas (not run by default)", (*bench).replicated},
		{messagesSection, "logical messages compared with rows, for walrelay and Debezium (not run by default)", (*bench).compareMessages},
		{messageMemorySection, "peak memory on a backlog of ten times --rows messages (not run by default)", (*bench).messageMemory},
		{transactionMemorySection, "peak memory on one transaction of ten times --rows rows (not run by default)", (*bench).transactionMemory},
		{drillSection, "large incidents: their effect on another topic, a restart, and the recovery (not run by default)", (*bench).drills},
		{busySection, "latency while large statements or pgbench write to other tables (not run by default)", (*bench).busy},
	}
}

// These sections run only if --only lists them.
const (
	peersSection             = "peers"
	replicatedSection        = "replicated"
	sustainedSection         = "sustained"
	messagesSection          = "messages"
	messageMemorySection     = "messages-memory"
	transactionMemorySection = "transaction-memory"
	busySection              = "busy"
	drillSection             = "drill"
)

func main() {
	if len(os.Args) > 1 {
		switch os.Args[1] {
		case noopCommand:
			exit(noopReader(os.Args[2:], os.Stdout))
		case profileCommand:
			exit(profiledRelay(os.Args[2:]))
		case workerCommand:
			exit(pollingWorker(os.Args[2:]))
		case figuresCommand:
			exit(makeFigures(os.Args[2:]))
		}
	}

	o, err := parseFlags(os.Args[1:])
	if errors.Is(err, flag.ErrHelp) {
		return
	}
	if err != nil {
		fmt.Fprintln(os.Stderr, "bench:", err)
		os.Exit(2)
	}
	exit(run(o, os.Stdout, (*bench).runSections))
}

func exit(err error) {
	if err != nil {
		fmt.Fprintln(os.Stderr, "bench:", err)
		os.Exit(1)
	}
	os.Exit(0)
}

func parseFlags(args []string) (options, error) {
	var o options
	var names, help []string
	for _, s := range sections() {
		names = append(names, s.name)
		help = append(help, fmt.Sprintf("  %-18s %s", s.name, s.what))
	}

	f := flag.NewFlagSet("bench", flag.ContinueOnError)
	f.IntVar(&o.rows, "rows", 500_000, "rows of a backlog")
	f.DurationVar(&o.duration, "for", 30*time.Second, "length of each measurement of latency, and of pgbench in section busy")

	only := f.String("only", strings.Join(slices.DeleteFunc(slices.Clone(names), func(name string) bool {
		optional := []string{
			peersSection, replicatedSection, sustainedSection, messagesSection, messageMemorySection, transactionMemorySection, busySection, drillSection,
		}
		return slices.Contains(optional, name)
	}), ","), "sections to run")

	f.StringVar(&o.kafka, "kafka", "real", "real (Apache Kafka, if Java is available) or fake (kfake)")
	f.StringVar(&o.socket, "socket", secure, "how the measured programs connect: TLS (to both servers), TCP, or unix (to PostgreSQL)")
	f.StringVar(&o.json, "json", "", "`file` that all results are written to as JSON")
	f.StringVar(&o.history, "history", "", "`directory` for results per commit, which benchstat compares")
	f.DurationVar(&o.warmUp, "warm-up", 3*time.Second, "unmeasured load before each latency measurement")
	peers := f.String("peers", strings.Join(peerIDs, ","), "programs to compare in the sections peers, replicated, messages, busy and transaction-memory")
	phases := f.String("phases", strings.Join(phaseNames, ","), "what the peers and messages sections measure")
	f.IntVar(&o.transactionRows, "transaction-rows", perTransaction, "rows per transaction of the backlog in the peers and messages sections")
	workloads := f.String("workloads", strings.Join(busyWorkloadNames(), ","), "workloads of section busy")
	f.IntVar(&o.busyRows, "busy-rows", 5_000_000, "rows that each statement of section busy changes")
	f.StringVar(&o.profile, "profile", "", "`directory` for CPU profiles of each drain; profiling slows the relay slightly")
	f.StringVar(&o.prebuilt, "binary", "", "`path` of the walrelay binary to measure (default: build it)")
	f.StringVar(&o.versus, "versus", "", "`path` of a second walrelay binary to compare with in the sections marking and tenants (restart), and those of --peers")
	rates := f.String("rates", "200,2000", "commits per second for the sections peers, replicated and messages")
	f.DurationVar(&o.between, "between", defaultBetween, "round trip between the brokers of section replicated")
	tenants := f.String("tenants", "100,1000", "numbers of schemas in section tenants, whose backlog has twice --rows")
	allCases := []string{costCase, distantCase, troubleCase, restartCase}
	cases := f.String("tenant-cases", strings.Join(allCases, ","), "cases of section tenants: cost (of each of --tenants), "+
		"distant (80 tenants, with PostgreSQL 70 ms away), trouble (200 tenants, half locked or without a reachable partition) "+
		"and restart (300 tenants: on loopback, rolling, and with PostgreSQL 70 ms away)")

	workers := f.String("workers", "4,16", "values of RELAY_POOL_WORKERS in the distant case of section tenants")
	f.IntVar(&o.rounds, "rounds", 3, "number of alternating rounds in sections that repeat measurements")
	f.IntVar(&o.auditEvents, "audited", 10_000_000, "events of section audit")
	f.IntVar(&o.inboxEvents, "inbox-events", 20_000, "events of section inbox")
	drillEvents := f.String("drill-events", "100000,1000000", "sizes of the incidents in section drill")
	incidents := f.String("incidents", strings.Join(incidentNames(), ","), "incidents of section drill")
	f.StringVar(&o.drillEnv, "drill-env", "", "relay settings for section drill, as NAME=value separated by spaces")
	f.Usage = func() {
		fmt.Fprintln(f.Output(), "usage: go run ./test/bench [flags]\n\nsections:\n"+strings.Join(help, "\n")+"\n\nflags:")
		f.PrintDefaults()
	}
	if err := f.Parse(args); err != nil {
		return o, err
	}
	if !slices.Contains([]string{secure, plainTCP, unixSocket}, o.socket) {
		return o, fmt.Errorf("--socket: unknown value %q: use TLS, TCP or unix", o.socket)
	}

	var errs [10]error
	o.only, errs[0] = parseNames("--only", *only, names)
	o.peerIDs, errs[1] = parseNames("--peers", *peers, peerIDs)
	o.phases, errs[2] = parseNames("--phases", *phases, phaseNames)
	o.workloads, errs[3] = parseNames("--workloads", *workloads, busyWorkloadNames())
	o.tenantCases, errs[4] = parseNames("--tenant-cases", *cases, allCases)
	o.rates, errs[5] = parseNumbers("--rates", *rates, 1)
	o.tenantCounts, errs[6] = parseNumbers("--tenants", *tenants, minTenants)
	o.poolWorkers, errs[7] = parseNumbers("--workers", *workers, 1)
	o.drillEvents, errs[8] = parseNumbers("--drill-events", *drillEvents, 1)
	o.incidents, errs[9] = parseNames("--incidents", *incidents, incidentNames())
	if err := errors.Join(errs[:]...); err != nil {
		return o, err
	}
	if o.busyRows < 1000 || o.inboxEvents < 1000 || o.transactionRows < 1 {
		return o, errors.New("invalid arguments: need --busy-rows >= 1000, --inbox-events >= 1000 and --transaction-rows >= 1")
	}
	if o.rows < 1000 || o.rounds < 1 || o.warmUp < 0 || o.duration < time.Second || o.kafka != "real" && o.kafka != "fake" || f.NArg() > 0 {
		return o, errors.New("invalid arguments: need --rows >= 1000, --for >= 1s, --rounds >= 1, --warm-up >= 0s, --kafka real or" +
			" fake, and no positional arguments")
	}
	return o, nil
}

// parseNames parses the comma-separated value of a flag that selects from known.
func parseNames(name, list string, known []string) ([]string, error) {
	all := strings.Split(list, ",")
	for _, value := range all {
		if !slices.Contains(known, value) {
			return nil, fmt.Errorf("%s: unknown value %q: use %s", name, value, strings.Join(known, ", "))
		}
	}
	return all, nil
}

// parseNumbers parses the comma-separated value of a flag.
func parseNumbers(name, list string, minimum int) (all []int, err error) {
	for text := range strings.SplitSeq(list, ",") {
		n, err := strconv.Atoi(strings.TrimSpace(text))
		if err != nil || n < minimum {
			return nil, fmt.Errorf("%s: %q is not an integer of at least %d", name, text, minimum)
		}
		all = append(all, n)
	}
	return all, nil
}

// run starts the servers, calls measure and stops them.
func run(o options, out io.Writer, measure func(*bench, context.Context) error) (err error) {
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	defer stop()
	b := &bench{options: o, out: out, began: time.Now(), baselineRate: defaultBaselineRate}
	defer func() { err = errors.Join(err, b.close()) }()
	if err := b.open(ctx); err != nil {
		return err
	}
	if err := b.warm(ctx); err != nil {
		return err
	}
	return measure(b, ctx)
}

func (b *bench) runSections(ctx context.Context) error {
	var failed []error
	for _, s := range sections() {
		if !slices.Contains(b.only, s.name) {
			continue
		}

		b.logf("== %s: %s", s.name, s.what)
		if err := s.run(b, ctx); err != nil {
			// Continue with the remaining sections.
			b.logf("%s failed: %v", s.name, err)
			failed = append(failed, fmt.Errorf("%s: %w", s.name, err))
		}
		if ctx.Err() != nil {
			break
		}
	}
	b.result.Seconds = time.Since(b.began).Seconds()
	return errors.Join(append(failed, b.report(ctx))...)
}

// report prints the result and writes the requested files.
func (b *bench) report(ctx context.Context) error {
	fmt.Fprint(b.out, "\n", b.result.text())
	errs := slices.Clone(b.result.violations)
	if b.json != "" {
		errs = append(errs, writeJSON(b.json, b.result))
	}
	if b.history != "" {
		errs = append(errs, b.saveHistory(ctx))
	}

	return errors.Join(errs...)
}

// logf prints a progress line with the elapsed time.
func (b *bench) logf(format string, args ...any) {
	fmt.Fprintf(b.out, "%5.0fs  %s\n", time.Since(b.began).Seconds(), fmt.Sprintf(format, args...))
}
