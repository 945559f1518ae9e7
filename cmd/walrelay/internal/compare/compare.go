// Package compare measures the same load in WAL mode, polling mode and polling with NOTIFY. Each
// mode gets a temporary table and topic, plus a slot and a publication if needed. The relay runs as
// a separate process so that its CPU and memory use can be measured.
package compare

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"math/rand/v2"
	"slices"
	"strings"
	"time"

	"github.com/twmb/franz-go/pkg/kadm"

	"walrelay/cmd/walrelay/internal/cli"
	"walrelay/cmd/walrelay/internal/progress"
	"walrelay/config"
	"walrelay/internal/localdev/child"
	"walrelay/postgres"
	"walrelay/sink/seeds"
)

// Options configures runModes.
type Options struct {
	Config  config.Config  // the role of DATABASE_URL must be able to create tables
	Environ []string       // from which Config was loaded; the base environment of the relay under test
	Servers string         // description for the report; if empty, the PostgreSQL version
	Line    *progress.Line // shows the progress and the log

	Rate    int           // events per second
	For     time.Duration // per mode, excluding the warm-up
	Payload int           // approximate size in bytes
	PerTx   int           // events per transaction
	Modes   []string      // names from allModes, in the order of measurement
}

func (o Options) logf(format string, args ...any) { fmt.Fprintf(o.Line, format+"\n", args...) }

const (
	warmUp     = 2 * time.Second
	readyLimit = 30 * time.Second // timeout for the relay's startup
	lateLimit  = 30 * time.Second // timeout for the last event to arrive
	dropLimit  = 20 * time.Second // timeout for cleanup
)

// Mode is a relay configuration to measure.
type Mode struct {
	Name   string
	what   string   // description for the report
	env    []string // relay settings
	notify bool     // needs the NOTIFY trigger
	slot   bool     // needs a slot and a publication
}

// allModes returns the modes. The report compares the first with the others.
func allModes() []Mode {
	return []Mode{
		{Name: "wal", what: "reads the write-ahead log by logical replication", env: []string{"RELAY_MODE=wal"}, slot: true},
		{
			Name: "polling+notify", what: "queries the table when a trigger sends NOTIFY, and at least every POLLING_INTERVAL",
			env: []string{"RELAY_MODE=polling", "POLLING_NOTIFY=on"}, notify: true,
		},
		{Name: "polling", what: "queries the table every POLLING_INTERVAL, which determines its latency", env: []string{"RELAY_MODE=polling", "POLLING_NOTIFY=off"}},
	}
}

// modeIndex returns a mode's position in allModes. It also selects the mode's colour, which is the same in every chart and report.
func modeIndex(mode string) int {
	return slices.IndexFunc(allModes(), func(m Mode) bool { return m.Name == mode })
}

// selected returns the named modes in that order, each once.
func selected(names []string) []Mode {
	modes := slices.DeleteFunc(allModes(), func(m Mode) bool { return !slices.Contains(names, m.Name) })
	slices.SortFunc(modes, func(a, b Mode) int { return slices.Index(names, a.Name) - slices.Index(names, b.Name) })
	return modes
}

// runModes measures the modes in sequence. A mode that the server or role does not support is skipped
// and listed in the report. runModes drops everything it created, even if ctx is canceled.
func runModes(ctx context.Context, o Options) (*Report, error) {
	client, err := cli.KafkaClient(o.Config.Kafka, slog.New(slog.DiscardHandler))
	if err != nil {
		return nil, config.Problems{err}
	}
	defer client.Close()

	conn, err := postgres.ConnectURL(ctx, o.Config.Database.URL)
	if err != nil {
		return nil, fmt.Errorf("connect to PostgreSQL: %w", err)
	}
	defer postgres.Close(conn.PgConn())

	if err := seeds.Ping(ctx, client); err != nil {
		return nil, fmt.Errorf("reach Kafka at %s: %w", strings.Join(o.Config.Kafka.Brokers, ","), err)
	}

	suffix := fmt.Sprintf("%08x", rand.Uint32())
	db, err := preflight(ctx, o, conn, client, topicPrefix+suffix)
	if err != nil {
		return nil, err
	}

	r := &Report{
		At: time.Now().UTC().Truncate(time.Second), Machine: child.Machine(), Servers: cmp.Or(o.Servers, db.server),
		Rate: o.Rate, Seconds: o.For.Seconds(), Payload: o.Payload, PerTx: o.PerTx, PollingInterval: o.Config.Polling.Interval.String(),
	}

	base := setup{o: o, conn: conn, admin: kadm.NewClient(client), db: db, suffix: suffix}

	o.logf("baseline: the writers alone")
	r.Baseline, err = base.measure(ctx, nil)
	if err != nil {
		return nil, err
	}

	for _, mode := range selected(o.Modes) {
		o.logf("%s: %s", mode.Name, mode.what)
		result, err := base.measure(ctx, &mode)
		switch missing, unavailable := errors.AsType[*unavailableError](err); {
		case unavailable:
			o.logf("%s was skipped: %v", mode.Name, missing)
			r.Skipped = append(r.Skipped, Skipped{mode.Name, missing.Error()})
			continue
		case err != nil:
			return nil, fmt.Errorf("%s: %w", mode.Name, err)
		}

		r.Modes = append(r.Modes, result)
	}

	if len(r.Modes) == 0 {
		return r, errors.New("none of the modes could be measured")
	}

	r.conclude()
	return r, nil
}

// unavailableError reports that the server or the role does not support a mode.
type unavailableError struct{ reason string }

func (e *unavailableError) Error() string { return e.reason }
