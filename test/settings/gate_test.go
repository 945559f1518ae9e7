package settings

import (
	"encoding/json"
	"strings"
	"testing"
	"time"

	"walrelay/config"
	"walrelay/postgres/state"
	store "walrelay/postgres/table"
)

// site is a relay with its servers. Besides settings, its text may have cluster=ID, where - is unknown, and server=NAME.
type site struct {
	state.Table
	info  store.Info
	facts state.Facts
}

func newSite(t *testing.T, text string) site {
	t.Helper()
	o, cluster := routedOutbox(t, text)
	s := site{Table: state.For(o), info: describedTable, facts: state.Facts{Cluster: cluster}}
	for pair := range strings.FieldsSeq(text) {
		switch name, value, _ := strings.Cut(pair, "="); name {
		case "cluster":
			s.facts.Cluster = strings.Trim(value, "-")
		case "server":
			s.info.ServerStart = value
		}
	}
	return s
}

func (s site) lead(last state.Record) state.Record {
	last.Now = last.Now.Add(time.Hour)
	last.Settings = s.Succeed(last, s.info, s.facts)
	return last
}

// decide returns the variables for which the relay waits.
func (s *site) decide(last state.Record, led bool) string {
	s.facts.Seen = s.Observe(last, s.info, s.facts, led)

	var names []string
	for _, d := range s.Decide(last, s.info, s.facts) {
		names = append(names, d.Variable)
	}
	return strings.Join(names, " ")
}

func TestGate(t *testing.T) {
	const (
		debezium = "ROUTER_FORMAT=debezium "
		clone    = "DATABASE_URL=postgres://other/shop server=other "
		restored = "DATABASE_URL=postgres://db/shop_restored "
		green    = "KAFKA_BROKERS=green:1 "
	)

	for name, c := range map[string]struct {
		leader, own, want string
		led               bool // the leader is running
		release           bool // it is 6a666abb, which stores no Origin
		moved             bool
	}{
		"same settings":                       {},
		"another cluster":                     {own: green, want: "KAFKA_BROKERS"},
		"other brokers that do not answer":    {own: green + "cluster=-", want: "KAFKA_BROKERS"},
		"same brokers that do not answer":     {own: "cluster=-", led: true},
		"another port that does not answer":   {own: "KAFKA_BROKERS=blue:2 cluster=-", led: true, want: "KAFKA_BROKERS"},
		"another name of the cluster":         {own: green + "cluster=blue"},
		"recreated cluster":                   {own: "KAFKA_BROKERS=blue:2 cluster=new"},
		"same host name, beside the leader":   {own: "cluster=new", led: true, want: "KAFKA_BROKERS"},
		"leader that has never reached Kafka": {leader: "cluster=-", own: green},

		"lost topic":               {leader: "ROUTER_TOPIC=events", want: "ROUTER_TOPIC"},
		"lost allow list":          {leader: "ROUTER_TOPIC_ALLOW=shop.*", want: "ROUTER_TOPIC_ALLOW"},
		"lost registry":            {leader: "ROUTER_SCHEMA_REGISTRY_URL=https://u:secret@r", want: "ROUTER_SCHEMA_REGISTRY_URL"},
		"lost headers":             {leader: "ROUTER_HEADERS=token=secret", want: "ROUTER_HEADERS"},
		"lost column":              {leader: "OUTBOX_COLUMN_HEADERS=buyer", want: "OUTBOX_COLUMN_HEADERS"},
		"lost condition":           {leader: "OUTBOX_PENDING=status=NEW", own: "RELAY_EXISTING_ROWS=publish", want: "OUTBOX_PENDING"},
		"lost partitioner":         {leader: "KAFKA_PARTITIONER=crc32", want: "KAFKA_PARTITIONER"},
		"lost format":              {leader: debezium + "ROUTER_EXPAND_JSON=true", want: "ROUTER_FORMAT"},
		"lost flag":                {leader: debezium + "ROUTER_TOMBSTONE_ON_EMPTY=true", own: debezium, want: "ROUTER_TOMBSTONE_ON_EMPTY"},
		"new value":                {leader: "ROUTER_TOPIC=a", own: "ROUTER_TOPIC=b ROUTER_HEADERS=id", led: true},
		"explicit defaults":        {leader: debezium + "ROUTER_EXPAND_JSON=true KAFKA_PARTITIONER=crc32", own: "ROUTER_FORMAT=native KAFKA_PARTITIONER=murmur2"},
		"redundant variables":      {leader: "ROUTER_SERVICE=shop ROUTER_TOPIC=shop.{aggregate}.{event} ROUTER_FORMAT=native OUTBOX_PENDING=published_at"},
		"redundant converter":      {leader: debezium + "ROUTER_HEADER_CONVERTER=simple", own: debezium},
		"no effect on the records": {leader: "OUTBOX_COLUMN_TOPIC=- OUTBOX_COLUMN_ERROR=buyer KAFKA_LINGER=1ms"},

		"another service":             {leader: "ROUTER_SERVICE=a", own: "ROUTER_SERVICE=b", want: "ROUTER_SERVICE"},
		"another service, own topics": {leader: "ROUTER_SERVICE=a ROUTER_TOPIC=a", own: "ROUTER_SERVICE=b ROUTER_TOPIC=b", want: "ROUTER_SERVICE"},
		"another service, same topic": {leader: "ROUTER_SERVICE=a ROUTER_TOPIC=a", own: "ROUTER_SERVICE=b ROUTER_TOPIC=a"},
		"lost service":                {leader: "ROUTER_SERVICE=a ROUTER_TOPIC=a", own: "ROUTER_TOPIC=a", want: "ROUTER_SERVICE"},
		"renamed database":            {own: restored, want: "ROUTER_SERVICE"},
		"renamed, with the service":   {own: restored + "ROUTER_SERVICE=shop"},
		"copy under another name":     {own: restored + green + "server=other", want: "ROUTER_SERVICE"},

		"clone":                        {own: clone, want: "DATABASE_URL"},
		"clone with its own service":   {leader: "ROUTER_HEADERS=id", own: clone + "ROUTER_SERVICE=staging"},
		"clone with its own cluster":   {leader: "ROUTER_TOPIC_ALLOW=shop.*", own: clone + green},
		"clone with a shared topic":    {leader: "ROUTER_TOPIC_MAP=a=x", own: clone + "ROUTER_TOPIC_MAP=a=x ROUTER_TOPIC=own", want: "DATABASE_URL"},
		"clone without the condition":  {leader: "OUTBOX_PENDING=status=NEW", own: clone + green, want: "OUTBOX_PENDING"},
		"failover to a listed host":    {leader: "DATABASE_URL=postgres://db,other/shop", own: clone},
		"another name of the server":   {own: "DATABASE_URL=postgres://other/shop"},
		"tenant copied from another":   {leader: "OUTBOX_TABLE=a.outbox ROUTER_SERVICE=a", own: "OUTBOX_TABLE=b.outbox ROUTER_SERVICE=b", moved: true},
		"tenant with the same topics":  {leader: "OUTBOX_TABLE=a.outbox", own: "OUTBOX_TABLE=b.outbox", moved: true},
		"accepted cluster":             {own: green + "RELAY_ACCEPT=kafka_brokers", led: true},
		"accepted host":                {own: clone + "RELAY_ACCEPT=DATABASE_URL"},
		"accepted host, lost variable": {leader: "ROUTER_TOPIC=a", own: clone + "RELAY_ACCEPT=DATABASE_URL", want: "ROUTER_TOPIC"},
		"only one is accepted":         {leader: "ROUTER_TOPIC=a ROUTER_HEADERS=id", own: "RELAY_ACCEPT=ROUTER_TOPIC", want: "ROUTER_HEADERS"},

		"upgrade":                   {leader: debezium + "ROUTER_TOPIC=a", own: clone + debezium + "ROUTER_TOPIC=a", release: true},
		"upgrade with lost values":  {leader: "OUTBOX_PENDING=status=NEW ROUTER_TOPIC=a", release: true, want: "OUTBOX_PENDING ROUTER_TOPIC"},
		"stray beside the release":  {own: green, release: true, want: "KAFKA_BROKERS"},
		"silent stray beside it":    {own: green + "cluster=-", release: true, led: true, want: "KAFKA_BROKERS"},
		"upgrade without Kafka":     {own: "cluster=-", release: true},
		"upgrade with a new Kafka":  {own: "cluster=new", release: true, want: "KAFKA_BROKERS"},
		"restore with a lost topic": {leader: "ROUTER_TOPIC=a", release: true, moved: true, want: "ROUTER_TOPIC"},
		"clone without the topic":   {leader: "ROUTER_TOPIC=a", own: clone + "ROUTER_SERVICE=staging", release: true, moved: true},
		"clone of the release":      {own: clone + "ROUTER_SERVICE=staging", release: true, moved: true},
		"service after the release": {own: "ROUTER_SERVICE=b", release: true, want: "ROUTER_SERVICE"},
	} {
		last := newSite(t, c.leader).lead(state.Record{Moved: c.moved})
		if c.release {
			last.Origin = state.Origin{}
		}

		own := newSite(t, c.own)
		if got := own.decide(last, c.led); got != c.want {
			t.Errorf("%s: the relay waits for %q, want %q", name, got, c.want)
		}

		stored, _ := json.Marshal(last)
		if shown := own.Decide(last, own.info, own.facts); strings.Contains(string(stored)+shown.String()+shown.Correction(), "secret") {
			t.Errorf("%s: a secret is in %s or %s", name, stored, shown)
		}

		last.Settings = own.Accepted(last, own.info, own.facts)
		if got := own.decide(last, false); got != "" && own.facts.Cluster != "" {
			t.Errorf("%s: after walrelay accept, the relay waits for %q", name, got)
		}
	}
}

func TestGateRemembersWhatItHasSeen(t *testing.T) {
	expect := func(what, got, want string) {
		t.Helper()
		if got != want {
			t.Errorf("%s waits for %q, want %q", what, got, want)
		}
	}

	production := newSite(t, "ROUTER_HEADERS=id")
	last := production.lead(state.Record{})

	stray := newSite(t, "ROUTER_HEADERS=id cluster=laptop")
	stray.decide(last, true)
	expect("a stray relay whose leader has stopped", stray.decide(last, false), "KAFKA_BROKERS")

	standby := newSite(t, "ROUTER_HEADERS=id KAFKA_BROKERS=alias:1 cluster=blue")
	standby.decide(last, true)
	standby.facts.Cluster = "new"
	expect("a standby that notices a new cluster first", standby.decide(last, true), "")

	billing := newSite(t, "ROUTER_HEADERS=id ROUTER_SERVICE=billing DATABASE_URL=postgres://alias/shop")
	billing.decide(last, true)
	billing.info.ServerStart = "later"
	expect("a second service after a restart of PostgreSQL", billing.decide(last, false), "ROUTER_SERVICE")

	production.decide(last, false)
	next := newSite(t, "cluster=green")
	last.Settings = next.Accepted(last, next.info, next.facts)
	expect("a running relay after walrelay accept", production.decide(last, false), "KAFKA_BROKERS ROUTER_HEADERS")

	later := newSite(t, "ROUTER_HEADERS=id cluster=green")
	expect("a later relay with a new value", later.decide(last, false), "")
}

func TestStoredHistory(t *testing.T) {
	first := newSite(t, "").lead(state.Record{})
	if next := newSite(t, "cluster=- ROUTER_HEADERS=id").lead(first); next.Routing.Cluster != "blue" || !next.Changes.Topics.IsZero() {
		t.Errorf("a leader without Kafka and with the same topics stores %+v", next)
	}

	renamed := newSite(t, "ROUTER_TOPIC=a")
	if next := renamed.lead(first); next.Changes.Topics != next.Now || renamed.lead(next).Changes.Topics != next.Now {
		t.Errorf("the change of topics is not dated once: %+v", next)
	}

	first.Settings = renamed.Accepted(first, renamed.info, renamed.facts)
	if next := renamed.lead(first); next.Changes.Topics != next.Now {
		t.Errorf("the change is dated before the old leader has stopped: %+v", next)
	}
}

func TestAcceptTakesOnlyNames(t *testing.T) {
	for _, value := range []string{"true", "*", "ROUTER_TOPICS", "KAFKA_LINGER", "DATABASE_URL=postgres://u:hunter2@db"} {
		_, _, err := config.Load([]string{"DATABASE_URL=postgres://db/shop", "KAFKA_BROKERS=blue:1", "RELAY_ACCEPT=" + value})
		if err == nil || !strings.HasPrefix(err.Error(), "RELAY_ACCEPT: ") || strings.Contains(strings.ToLower(err.Error()), "hunter2") {
			t.Errorf("RELAY_ACCEPT=%s: got %v", value, err)
		}
	}
}
