// Package deploy checks the files in deploy/ against the relay's metrics, settings and commands.
package deploy

import (
	"context"
	"encoding/json"
	"io"
	"log/slog"
	"net"
	"os"
	"os/exec"
	"regexp"
	"strings"
	"testing"

	"github.com/jackc/pgx/v5"
	"github.com/prometheus/client_golang/prometheus"
	"github.com/twmb/franz-go/pkg/kgo"

	"walrelay/config"
	"walrelay/inbox"
	"walrelay/relay"
	"walrelay/test/harness"
)

const (
	rules     = "../../deploy/prometheus/walrelay.rules.yaml"
	dashboard = "../../deploy/grafana/walrelay.json"
)

func read(t *testing.T, path string) string {
	t.Helper()
	text, err := os.ReadFile(path)
	if err != nil {
		t.Fatal(err)
	}
	return string(text)
}

// names records the names of registered metrics.
type names struct {
	prometheus.Registerer
	all map[string]bool
}

var fqName = regexp.MustCompile(`fqName: "([^"]+)"`)

func (n names) Register(c prometheus.Collector) error {
	descs := make(chan *prometheus.Desc, 1000)
	c.Describe(descs)
	close(descs)
	for d := range descs {
		n.all[fqName.FindStringSubmatch(d.String())[1]] = true
	}
	return n.Registerer.Register(c)
}

func (n names) MustRegister(all ...prometheus.Collector) {
	for _, c := range all {
		if err := n.Register(c); err != nil {
			panic(err)
		}
	}
}

// metrics returns the names of all metrics of the relay and the Go consumer.
func metrics(t *testing.T) map[string]bool {
	t.Helper()
	cfg, _, err := config.Load([]string{"DATABASE_URL=postgres://localhost/shop", "KAFKA_BROKERS=localhost:9092", "OUTBOX_RETENTION=1h"})
	if err != nil {
		t.Fatal(err)
	}

	// These three are registered by cmd/walrelay.
	n := names{prometheus.NewRegistry(), map[string]bool{"walrelay_build_info": true, "walrelay_pipeline_failed": true, "process_resident_memory_bytes": true}}
	nowhere := func(context.Context, string, string) (net.Conn, error) { return nil, net.ErrClosed }
	r, err := relay.New(relay.Options{Dial: nowhere, KafkaOpts: []kgo.Opt{kgo.Dialer(nowhere)}, Database: cfg.Database.URL,
		Outbox: cfg.Outbox, Replication: cfg.Replication, Polling: cfg.Polling, Router: cfg.Router,
		Kafka: cfg.Kafka, Relay: cfg.Relay, Registry: n, Log: slog.New(slog.NewTextHandler(io.Discard, nil))})
	if err != nil {
		t.Fatal(err)
	}

	over, end := context.WithCancel(t.Context())
	end()
	if err := r.Run(over); err != nil { // with a cancelled context, Run only closes the Kafka client
		t.Fatal(err)
	}

	claims, err := inbox.New(noDatabase{}, inbox.Config{Consumer: "billing"})
	if err != nil {
		t.Fatal(err)
	}
	consumer := inbox.Consumer[pgx.Tx]{Inbox: claims, Registry: n, Log: slog.New(slog.DiscardHandler),
		Handle: func(context.Context, pgx.Tx, inbox.Event) error { return nil }}
	if err := consumer.Run(over, kgo.Dialer(nowhere), kgo.ConsumeTopics("orders")); err != nil {
		t.Fatal(err)
	}
	return n.all
}

type noDatabase struct{}

func (noDatabase) Begin(context.Context) (pgx.Tx, error) { return nil, net.ErrClosed }

var metric = regexp.MustCompile(`\b(?:outbox|walrelay|process)_[a-z_]+`)

type panel struct {
	Title   string
	GridPos struct{ X, Y, W, H int }
	Targets []struct{ Expr string }
	Panels  []panel // of a collapsed row
}

func TestEveryMetricExists(t *testing.T) {
	known := metrics(t)
	var board struct{ Panels []panel }
	if err := json.Unmarshal([]byte(read(t, dashboard)), &board); err != nil {
		t.Fatal(err)
	}

	var panels []panel
	for _, p := range board.Panels {
		// With its rows collapsed, the dashboard must fit one screen of 24 by 24 grid cells.
		if g := p.GridPos; g.X+g.W > 24 || g.Y+g.H > 24 {
			t.Errorf("panel %q leaves the screen: %+v", p.Title, g)
		}
		panels = append(append(panels, p), p.Panels...)
	}

	exprs := []string{read(t, rules)}
	cells := map[[2]int]string{}
	for _, p := range panels {
		for x := p.GridPos.X; x < p.GridPos.X+p.GridPos.W; x++ {
			for y := p.GridPos.Y; y < p.GridPos.Y+p.GridPos.H; y++ {
				if other := cells[[2]int{x, y}]; other != "" {
					t.Fatalf("panels %q and %q overlap", p.Title, other)
				}
				cells[[2]int{x, y}] = p.Title
			}
		}

		if len(p.Targets) == 0 && len(p.Panels) == 0 {
			t.Errorf("panel %q shows nothing", p.Title)
		}
		for _, target := range p.Targets {
			exprs = append(exprs, target.Expr)
		}
	}

	found := 0
	for _, name := range metric.FindAllString(strings.Join(exprs, "\n"), -1) {
		found++
		if !known[name] && !known[strings.TrimSuffix(name, "_bucket")] {
			t.Errorf("there is no metric %s", name)
		}
	}
	if found < 20 {
		t.Errorf("only %d metrics are named", found)
	}
}

// Every alert links to a runbook section, and suggests a command or, if none can see the problem, the consumer's log.
func TestEveryAlertHasItsCommandAndItsSection(t *testing.T) {
	text := read(t, rules)
	runbook := read(t, "../../docs/operate/runbook.md")
	alerts := strings.Split(text, "- alert: ")[1:]
	if len(alerts) != 32 {
		t.Errorf("%d alerts", len(alerts))
	}

	for _, alert := range alerts {
		name, rest, _ := strings.Cut(alert, "\n")
		if !strings.Contains(rest, "runbook: docs/operate/runbook.md#"+strings.ToLower(name)+"\n") || !strings.Contains(runbook, "\n## "+name+"\n") {
			t.Errorf("%s has no section in docs/operate/runbook.md", name)
		}
		if !regexp.MustCompile(`description: .*(walrelay (status|dead-letter|audit|doctor|inbox)|consumer's log)`).MatchString(rest) {
			t.Errorf("%s names no command", name)
		}
	}
}

func TestEveryAlertKeepsTheNamespace(t *testing.T) {
	for _, grouping := range regexp.MustCompile(`\b(?:by|on) \(.*?\)`).FindAllString(read(t, rules), -1) {
		if !strings.Contains(grouping, "namespace") {
			t.Errorf("%q drops the label namespace", grouping)
		}
	}
}

func TestRules(t *testing.T) {
	promtool, err := exec.LookPath("promtool")
	if err != nil {
		harness.Skip(t, "promtool test rules", "promtool is not on PATH: Debian has it in package prometheus")
	}

	for _, args := range [][]string{
		{"check", "rules", rules},
		{"check", "config", "../../deploy/prometheus/prometheus.yaml"},
		{"test", "rules", "../../deploy/prometheus/walrelay.test.yaml"},
	} {
		if out, err := exec.CommandContext(t.Context(), promtool, args...).CombinedOutput(); err != nil {
			t.Errorf("promtool %s: %v\n%s", strings.Join(args, " "), err, out)
		}
	}
}
