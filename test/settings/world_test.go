package settings

import (
	"cmp"
	"encoding/json"
	"fmt"
	"maps"
	"slices"
	"strings"
	"testing"
	"time"

	"walrelay/config"
	"walrelay/decoder"
	"walrelay/outbox"
	"walrelay/postgres/setup"
	"walrelay/postgres/state"
	store "walrelay/postgres/table"
	"walrelay/relay/admission"
)

var describedTable = store.Info{HasPublishedAt: true, Columns: []decoder.Column{
	{Name: "aggregate_id"}, {Name: "buyer"}, {Name: "payload"}, {Name: "topic"}, {Name: "status"}, {Name: "published_at"},
}}

// newCandidate takes NAME=value pairs. The host in KAFKA_BROKERS is the id of the cluster, unless cluster=ID gives
// another, where - is unknown. With OUTBOX_TABLES, tenant=SCHEMA selects the table.
func newCandidate(t *testing.T, pairs string) admission.Candidate {
	t.Helper()
	environ := append([]string{"DATABASE_URL=postgres://db/shop", "KAFKA_BROKERS=blue:1"}, strings.Fields(pairs)...)
	cfg, _, err := config.Load(environ)
	if err != nil {
		t.Fatal(err)
	}

	vars := config.Variables(environ)
	if schema := vars["tenant"]; schema != "" {
		p, err := config.Pipeline{Config: cfg, Environ: environ}.ForTable(outbox.Table{Schema: schema, Name: "outbox"}, "slot", "publication")
		if err != nil {
			t.Fatal(err)
		}
		cfg = p.Config
	}

	o, _, err := setup.Routed(cfg.Setup())
	if err != nil {
		t.Fatal(err)
	}

	host, _, _ := strings.Cut(cfg.Kafka.Brokers[0], ":")
	return admission.Candidate{Outbox: o, Info: describedTable, Cluster: strings.Trim(cmp.Or(vars["cluster"], host), "-")}
}

// world plays the steps of a story on one table.
type world struct {
	t       *testing.T
	stored  state.Record
	writer  *store.Outbox // of the relay or command that has stored them
	release bool          // an earlier release has stored the settings
	server  int           // counts the starts of PostgreSQL
	running []*process
	leader  *process
}

type process struct {
	admission.Candidate
	name     string
	waitsFor admission.Differences
}

func play(t *testing.T, steps ...string) *world {
	w := &world{t: t, stored: state.Record{Now: time.Date(2027, 1, 1, 0, 0, 0, 0, time.UTC)}}
	for _, step := range steps {
		w.stored.Now = w.stored.Now.Add(time.Minute)
		w.do(step)
		w.elect()
	}
	return w
}

func (w *world) do(step string) {
	verb, rest, _ := strings.Cut(step, " ")
	name, settings, _ := strings.Cut(rest, " ")
	switch verb {
	case "deploy":
		w.stop(func(*process) bool { return true })
		fallthrough
	case "start":
		w.running = append(w.running, &process{Candidate: newCandidate(w.t, settings), name: name})
	case "stop":
		w.stop(func(p *process) bool { return p.name == name })
	case "accept":
		w.accept(newCandidate(w.t, rest))
	case "wait":
		var days time.Duration
		if _, err := fmt.Sscanf(rest, "%d days", &days); err != nil {
			w.t.Fatal(err)
		}
		w.stored.Now = w.stored.Now.Add(days * 24 * time.Hour)
	case "restart", "failover":
		w.server++
	case "dump", "snapshot": // the story continues on a new server
		w.stop(func(*process) bool { return true })
		fallthrough
	case "refresh": // like a dump, but the relays keep running
		w.server++
		w.stored.Moved = verb != "snapshot"
	case "copy-schema":
		w.stop(func(*process) bool { return true })
		w.stored.Moved = true
	case "recreate-kafka":
		for _, p := range w.running {
			p.Cluster = "recreated"
		}
	case "stored-by":
		w.storedBy(name)
	default:
		w.t.Fatalf("unknown step %q", step)
	}
}

func (w *world) stop(selected func(*process) bool) {
	w.running = slices.DeleteFunc(w.running, selected)
	if !slices.Contains(w.running, w.leader) {
		w.leader = nil
	}
}

// storedBy converts the stored settings to the form of an earlier release. The leader then stands for one of that release.
func (w *world) storedBy(release string) {
	w.release = true
	describeAsReleased(&w.stored.Leaders, w.writer)
	w.stored.Current = store.Profile{}
	w.stored.Earlier = nil
	if release == "6a666abb" {
		w.stored.Origin = state.Origin{}
		w.stored.Changes = state.Changes{}
	}
}

// describeAsReleased fills in the fields in which 0.16.0 stores the settings of o.
func describeAsReleased(l *state.Leaders, o *store.Outbox) {
	own := o.Choices
	value := func(name string) string { return cmp.Or(own.Value(name), own.Defaults[name]) }
	l.Routing = state.Routing{
		Cluster:      l.Routing.Cluster,
		Topic:        value("ROUTER_TOPIC"),
		TopicMap:     value("ROUTER_TOPIC_MAP"),
		TopicRegex:   value("ROUTER_TOPIC_REGEX"),
		TopicRename:  value("ROUTER_TOPIC_RENAME"),
		AggregateID:  value("OUTBOX_COLUMN_AGGREGATE_ID"),
		PartitionKey: value("OUTBOX_COLUMN_PARTITION_KEY"),
		KeyConverter: value("ROUTER_KEY_CONVERTER"),
		Format:       value("ROUTER_FORMAT"),
		Partitioner:  value("KAFKA_PARTITIONER"),
		Registry:     own.Variables["ROUTER_SCHEMA_REGISTRY_URL"] != "",
	}

	omitted := func(name string) bool {
		return name == "OUTBOX_PUBLISHED" || name == "KAFKA_TOPIC_CONFIG" || name == "ROUTER_SERVICE" || strings.HasPrefix(name, "RELAY_")
	}
	l.Origin.Variables = strings.Join(slices.DeleteFunc(slices.Sorted(maps.Keys(own.Variables)), omitted), ",")
	l.Origin.Service = own.Service
	l.Origin.ServiceSet = own.Variables["ROUTER_SERVICE"] != ""
	l.Origin.TopicColumns = o.Columns.Topic + " " + o.Columns.AggregateType + " " + o.Columns.EventType
}

// read returns the stored settings as a relay reads them.
func (w *world) read(c *admission.Candidate) state.Record {
	c.Info.ServerStart = fmt.Sprint(w.server)
	last := w.stored
	if w.release {
		last.Convert(c.Outbox.Choices)
	}
	return last
}

func (w *world) write(writer *store.Outbox, s state.Settings) {
	text, err := json.Marshal(s)
	if err != nil || strings.Contains(string(text), "secret") {
		w.t.Fatalf("the stored settings are %s: %v", text, err)
	}

	w.writer = writer
	w.release = false
	w.stored = state.Record{Now: w.stored.Now}
	if err := json.Unmarshal(text, &w.stored.Settings); err != nil {
		w.t.Fatal(err)
	}
}

func (w *world) accept(c admission.Candidate) {
	c.Strict = true
	if last := w.read(&c); len(c.Decide(last)) > 0 {
		w.write(c.Outbox, c.Accepted(last))
	}
}

// elect lets every relay decide. The leader stays if it may, and otherwise the oldest relay that may lead takes over.
func (w *world) elect() {
	if w.leader != nil && !w.admit(w.leader) {
		w.leader = nil
	}
	for _, p := range w.running {
		if w.leader == nil && w.admit(p) {
			w.leader = p
		}
	}
	for _, p := range w.running {
		if p != w.leader {
			w.decide(p, w.leader != nil)
		}
	}
}

func (w *world) decide(p *process, led bool) state.Record {
	last := w.read(&p.Candidate)
	p.Observe(last, led)
	p.waitsFor = p.Decide(last)
	if len(p.waitsFor) == 0 {
		p.Seen.Accepted = last.Changes.Accepted
	}
	return last
}

func (w *world) admit(p *process) bool {
	if w.release && p == w.leader {
		return true
	}

	last := w.decide(p, false)
	if len(p.waitsFor) > 0 {
		return false
	}

	s := p.Succeed(last)
	own := admission.StoredSettings(p.Outbox.Choices.Variables["RELAY_DELIVERY"] != "", p.Outbox)
	s.Delivery = own.Delivery
	s.AfterPublish = own.AfterPublish
	w.write(p.Outbox, s)
	return true
}

// outcome says who leads, and what the others wait for.
func (w *world) outcome() string {
	var parts []string
	if w.leader != nil {
		parts = append(parts, w.leader.name+" leads")
	}
	for _, p := range w.running {
		if len(p.waitsFor) > 0 {
			parts = append(parts, p.name+" waits for "+p.waitsFor.Names())
		}
	}
	return strings.Join(parts, "; ")
}

// newest returns the relay that was started last.
func (w *world) newest() *process { return w.running[len(w.running)-1] }
