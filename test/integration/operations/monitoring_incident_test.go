package operations

import (
	"encoding/json"
	"fmt"
	"os"
	"regexp"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"golang.org/x/sync/errgroup"

	"walrelay/internal/localdev"
	"walrelay/relay"
	"walrelay/relay/monitor"
	"walrelay/test/harness"
	"walrelay/test/integration/fixture"
)

// TestIncidents fails if some rule or dashboard query for the relay has shown no incident.
func TestIncidents(t *testing.T) {
	if testing.Short() {
		t.Skip("needs servers: not with -short")
	}

	rules := scaledRules(t)
	w := &world{prometheus: startPrometheus(t, rules), queries: readDashboard(t)}

	// The incidents fill the WAL, which would disturb other tests.
	server := harness.Fresh(t, harness.NoSync(), harness.Setting("max_connections", "400"),
		harness.Setting("max_replication_slots", "50"), harness.Setting("max_wal_senders", "50"))

	// Once the incidents run, their sessions leave initdb too little of the processors.
	w.spare = make(chan *harness.Server, ownServers)
	for range ownServers {
		w.spare <- harness.Fresh(t, harness.NoSync())
	}
	close(w.spare)

	var group errgroup.Group // not t.Parallel, which runs only one for each CPU, although they mostly wait
	group.SetLimit(concurrentIncidents)
	var ran atomic.Int64
	all := incidents()
	for job, run := range all {
		group.Go(func() error {
			t.Run(job, func(t *testing.T) {
				ran.Add(1)
				run(&incident{t: t, world: w, server: server, job: job})
			})
			return nil
		})
	}

	_ = group.Wait() // t.Run reports the failures
	if t.Failed() || int(ran.Load()) < len(all) {
		return
	}

	w.checkCoverage(t, rules, func(expr string) bool { return !usesConsumerMetrics(expr) })
}

// checkCoverage fails unless the incidents have covered the rules and queries whose expressions are selected.
func (w *world) checkCoverage(t *testing.T, rules ruleFile, selected func(expr string) bool) {
	var wanted []string
	for name, expr := range w.queries {
		if selected(expr) {
			wanted = append(wanted, name)
		}
	}
	for _, g := range rules.Groups {
		for _, r := range g.Rules {
			if selected(r.Expr) {
				wanted = append(wanted, r.Alert+" "+r.Labels["severity"])
			}
		}
	}

	for i, name := range wanted {
		if _, covered := w.covered.Load(name); !covered || slices.Contains(wanted[:i], name) {
			t.Errorf("no incident covers %q, or that name is ambiguous", name)
		}
	}
}

const (
	// ownServers is the number of incidents that call useOwnServer.
	ownServers = 5

	// concurrentIncidents keeps the relays and the postmaster within the share of the processors that one job gets on a busy machine.
	concurrentIncidents = 8
)

type world struct {
	spare      chan *harness.Server
	prometheus *prometheus
	queries    map[string]string // see readDashboard
	covered    sync.Map          // names of queries, and of rules with their severity
}

type panel struct {
	Title, Type string
	Targets     []struct {
		RefID, Expr string
		Instant     bool
	}
	Panels []panel // of a collapsed row
}

// readDashboard returns the queries by name: "tile TITLE", "graph TITLE REFID" or "variable NAME".
func readDashboard(t *testing.T) map[string]string {
	var board struct {
		Templating struct {
			List []struct {
				Name, Type string
				Query      json.RawMessage
			}
		}
		Panels []panel
	}

	text, err := os.ReadFile("../../../deploy/grafana/walrelay.json")
	if err == nil {
		err = json.Unmarshal(text, &board)
	}
	if err != nil {
		t.Fatal(err)
	}

	var panels []panel
	for _, p := range board.Panels {
		panels = append(append(panels, p), p.Panels...)
	}

	queries := map[string]string{}
	for _, p := range panels {
		for _, target := range p.Targets {
			name := "graph " + p.Title + " " + target.RefID
			if p.Type == "stat" {
				name = "tile " + p.Title
			}
			if queries[name] != "" || p.Type == "stat" && !target.Instant {
				t.Errorf("%s is ambiguous, or is a range query and so keeps its last value when the relays are gone", name)
			}
			queries[name] = target.Expr
		}
	}

	labelValues := regexp.MustCompile(`^label_values\((.*), (\w+)\)$`)
	for _, v := range board.Templating.List {
		var q struct{ Query string }
		if v.Type == "query" && json.Unmarshal(v.Query, &q) == nil {
			queries["variable "+v.Name] = labelValues.ReplaceAllString(q.Query, `count by ($2) ($1) unless on ($2) vector(1)`)
		}
	}
	return queries
}

// incident is one deployment, with its own database, broker and Prometheus job.
type incident struct {
	*world
	*fixture.Fixture
	t      *testing.T
	job    string
	server *harness.Server
	broker *localdev.Broker
	relay  *fixture.Binary // the last one that was started
}

// useOwnServer gives the incident a server that no other one uses.
func (in *incident) useOwnServer() {
	in.t.Helper()
	in.server = <-in.spare
	if in.server == nil {
		in.t.Fatal("no server is left: raise ownServers")
	}
}

// setUp creates the database and the broker. Each setting is NAME=value.
func (in *incident) setUp(settings []string, options ...fixture.Option) {
	in.broker = harness.FakeKafka(in.t, localdev.BrokerOptions{Partitions: 1})
	options = append(options, fixture.On(in.server), fixture.Set("KAFKA_BROKERS", in.broker.Addr()), fixture.Set("ROUTER_TOPIC", topic))
	options = append(options, fixture.Set("PGCONNECT_TIMEOUT", "60")) // the sessions can starve the postmaster
	for _, setting := range settings {
		name, value, _ := strings.Cut(setting, "=")
		options = append(options, fixture.Set(name, value))
	}
	in.Fixture = fixture.New(in.t, options...)
}

const topic = "orders"

// start runs a relay with the minimal role, and waits until Prometheus has scraped it.
func (in *incident) start(instance string) *fixture.Binary {
	in.t.Helper()
	in.relay = in.Binary(in.t)
	in.prometheus.scrape(in.t, in.job, instance, in.relay.Addr(in.t))
	in.expect(fmt.Sprintf(`up{job="$job",instance=%q}`, instance), is(1))
	return in.relay
}

// run runs a command of the program, which must succeed.
func (in *incident) run(command string) {
	in.t.Helper()
	if b := fixture.Command(in.t, in.Environ(), strings.Fields(command)...); b.Code(in.t) != 0 {
		in.t.Fatalf("%s: %s", command, b.Log())
	}
}

// patience bounds each wait. The longest takes a minute on an idle machine.
const patience = 5 * time.Minute

// await polls until check succeeds. Its text describes the last failure.
func (in *incident) await(check func() (bool, string)) {
	in.t.Helper()
	for deadline := time.Now().Add(patience); ; time.Sleep(500 * time.Millisecond) {
		ok, text := check()
		if ok {
			return
		}
		if time.Now().After(deadline) {
			in.t.Fatal("timed out: " + text)
		}
	}
}

// condition tests the values of a query.
type condition func([]float64) bool

func is(want float64) condition {
	return func(values []float64) bool { return len(values) == 1 && values[0] == want }
}

func above(limit float64) condition {
	return func(values []float64) bool { return len(values) > 0 && slices.Max(values) > limit }
}

func empty(values []float64) bool { return len(values) == 0 }

func (in *incident) expect(expr string, want condition) {
	in.t.Helper()
	expr = strings.NewReplacer("$job", in.job, "$pipeline", ".*", "$consumer", ".*", "$__rate_interval", "30m").Replace(expr)
	in.await(func() (bool, string) {
		values, labels, err := in.prometheus.query(expr)
		return err == nil && want(values), fmt.Sprintf("%s returns %v for %v, error %v", expr, values, labels, err)
	})
}

// fires waits for alerts, each named with its severity.
func (in *incident) fires(alerts ...string) {
	in.t.Helper()
	for _, alert := range alerts {
		name, severity, _ := strings.Cut(alert, " ")
		in.expect(fmt.Sprintf(`ALERTS{job="$job",alertname=%q,severity=%q,alertstate="firing"}`, name, severity), above(0))
		in.covered.Store(alert, true)
	}
}

// shows waits until a query of the dashboard has the wanted result.
func (in *incident) shows(query string, want condition) {
	in.t.Helper()
	if in.queries[query] == "" {
		in.t.Fatalf("the dashboard has no query %q", query)
	}
	in.expect(in.queries[query], want)
	if !want(nil) { // a misspelt query is empty, too
		in.covered.Store(query, true)
	}
}

// reports waits until the status, on which the command and the page are based, satisfies want.
func (in *incident) reports(want func(relay.Status) bool) {
	in.t.Helper()
	in.await(func() (bool, string) {
		s := in.relay.Status(in.t)
		for _, pipeline := range in.relay.Pipelines(in.t) {
			if pipeline.Pending != nil {
				s = pipeline
			}
		}
		s.History = monitor.History{}
		text, _ := json.Marshal(s)
		return want(s), "the status is " + string(text)
	})
}

// advises waits until the status has an action with the text.
func (in *incident) advises(text string) {
	in.t.Helper()
	in.reports(func(s relay.Status) bool { return strings.Contains(fmt.Sprint(s.ToDo), text) })
}

// clears waits until the status, the dashboard and the alerts show no problem.
func (in *incident) clears() {
	in.t.Helper()
	in.reports(func(s relay.Status) bool { return s.Ready && s.Pending != nil && *s.Pending == 0 && len(s.ToDo) == 0 })
	in.shows("tile Leader", is(1))
	for _, tile := range []string{"tile Pending rows", "tile Oldest pending row", "tile Dead letters"} {
		in.expect(in.queries[tile], is(0))
	}
	in.expect(`ALERTS{job="$job",alertstate="firing"}`, empty)
}
