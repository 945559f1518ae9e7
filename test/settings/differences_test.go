package settings

import (
	"encoding/json"
	"fmt"
	"strings"
	"testing"
	"time"

	"walrelay/config"
	"walrelay/postgres/state"
)

func TestDifferences(t *testing.T) {
	var all string
	for _, c := range []struct{ leader, own, want string }{
		{"", green, "the cluster id of KAFKA_BROKERS is green instead of blue"},
		{"ROUTER_SERVICE=orders", "", "ROUTER_SERVICE is shop instead of orders"},
		{"ROUTER_TOPIC=events", "", "ROUTER_TOPIC is {service}.{aggregate}.{event} instead of events"},
		{"ROUTER_TOPIC_MAP=order=orders", "", "ROUTER_TOPIC_MAP is unset instead of order=orders"},
		{"", "ROUTER_TOPIC_REGEX=(.*)", "ROUTER_TOPIC_REGEX is '(.*)' instead of unset"},
		{debeziumFormat + " ROUTER_TOPIC_RENAME=a=>b", debeziumFormat, "ROUTER_TOPIC_RENAME is unset instead of 'a=>b'"},
		{"OUTBOX_COLUMN_AGGREGATE_ID=buyer", "", "OUTBOX_COLUMN_AGGREGATE_ID is aggregate_id instead of buyer"},
		{"OUTBOX_COLUMN_PARTITION_KEY=buyer", "", "OUTBOX_COLUMN_PARTITION_KEY is partition_key instead of buyer"},
		{"", "OUTBOX_COLUMN_PAYLOAD=buyer", "OUTBOX_COLUMN_PAYLOAD is buyer instead of payload"},
		{debeziumFormat + " ROUTER_KEY_CONVERTER=json", debeziumFormat, "ROUTER_KEY_CONVERTER is string instead of json"},
		{debeziumFormat, debeziumFormat + " ROUTER_VALUE_CONVERTER=json", "ROUTER_VALUE_CONVERTER is json instead of string"},
		{"ROUTER_FORMAT=cloudevents KAFKA_PARTITIONER=crc32", "",
			"KAFKA_PARTITIONER is murmur2 instead of crc32; ROUTER_FORMAT is native instead of cloudevents"},
		{debeziumFormat, "ROUTER_FORMAT=native", "ROUTER_FORMAT is native instead of debezium"},
		{"ROUTER_HEADERS=id,token=secret", "ROUTER_HEADERS=kind={buyer}", "ROUTER_HEADERS is kind={buyer} instead of 'id,token=***'"},
		{"ROUTER_SCHEMA_REGISTRY_URL=https://user:se/cret@a/?key=secret", "ROUTER_SCHEMA_REGISTRY_URL=http://b",
			"ROUTER_SCHEMA_REGISTRY_URL is http://b instead of https://a"},
		{"OUTBOX_PENDING=status=NEW", "OUTBOX_PENDING=status=OPEN", "OUTBOX_PENDING is status=OPEN instead of status=NEW"},
		{"OUTBOX_COLUMN_PUBLISHED_AT=sent_at", "", "OUTBOX_COLUMN_PUBLISHED_AT is published_at instead of sent_at"},
		{"", "RELAY_DELIVERY=exactly-once", "RELAY_DELIVERY is exactly-once instead of at-least-once"},

		// The effective values are equal.
		{"OUTBOX_PENDING=status=NEW", `OUTBOX_PENDING=status="NEW"`, ""},
		{"", "ROUTER_SERVICE=shop ROUTER_TOPIC={service}.{aggregate}.{event} KAFKA_PARTITIONER=murmur2 OUTBOX_PENDING=published_at", ""},
		{"", "ROUTER_TOPIC=shop.{aggregate}.{event}", ""},
		{"", "OUTBOX_COLUMN_PARTITION_KEY=-", ""},
		{"ROUTER_TOPIC_MAP=a=x,b=y", "ROUTER_TOPIC_MAP=b=y,a=x,", ""},
		{debeziumFormat, debeziumFormat + " ROUTER_KEY_CONVERTER=string ROUTER_TOPIC=outbox.event.{aggregate_type} OUTBOX_COLUMN_PARTITION_KEY=buyer", ""},
		{"ROUTER_SCHEMA_REGISTRY_URL=http://u:old@a", "ROUTER_SCHEMA_REGISTRY_URL=http://u:new@a", ""},
	} {
		own := newCandidate(t, c.own)
		if got := own.Compare(play(t, "deploy a "+c.leader).stored.Settings).String(); got != c.want {
			t.Errorf("%q after %q: got %q, want %q", c.own, c.leader, got, c.want)
		}
		if got := own.Compare(state.Settings{}); len(got) > 0 {
			t.Errorf("%q differs from settings that are not stored: %s", c.own, got)
		}
		all += c.want
	}

	for _, s := range AllStored() {
		if strings.Contains(s.In, routing) && !strings.Contains(all, s.Name+" is ") {
			t.Errorf("no case shows that a change of %s is reported", s.Name)
		}
	}
}

func TestUpgradeReportsNoDifference(t *testing.T) {
	for _, release := range []string{"7abde496", "6a666abb"} {
		for _, settings := range []string{"", everything, perTenant, keep, "ROUTER_SCHEMA_REGISTRY_URL=http://r"} {
			own := newCandidate(t, settings)
			last := play(t, "deploy a "+settings, "stored-by "+release).read(&own)
			if d := own.Compare(last.Settings); len(d) > 0 {
				t.Errorf("%q after %s: %s", settings, release, d)
			}
		}
	}
}

// The value of one tenant, copied to the settings of all, would send every tenant's events to that one.
func TestTenantsSeeTypedValues(t *testing.T) {
	const typed = "deploy a " + tenants + " tenant=org_a ROUTER_TOPIC={schema}.{aggregate}"
	const lost = "deploy b " + tenants + " tenant=org_a"
	for want, w := range map[string]*world{
		"ROUTER_TOPIC is unset instead of {schema}.{aggregate}":    play(t, typed, lost),
		"ROUTER_TOPIC is unset instead of the last leader's value": play(t, typed, "stored-by 7abde496", lost),
	} {
		if got := w.newest().waitsFor.String(); got != want {
			t.Errorf("got %q, want %q", got, want)
		}
	}
}

// The advice names a value only if it works as printed, and cannot be that of another environment.
func TestAdviceNamesTheSettingToRestore(t *testing.T) {
	for steps, want := range map[string]string{
		"deploy a ROUTER_TOPIC=x ROUTER_TOPIC_ALLOW=x*; deploy b": "restore ROUTER_TOPIC=x, and restore ROUTER_TOPIC_ALLOW='x*'",
		"deploy a ROUTER_HEADERS=id,kind={event_type}; deploy b":  "restore ROUTER_HEADERS=id,kind={event_type}",
		"deploy a ROUTER_HEADERS=id,token=secret; deploy b":       "restore the last leader's ROUTER_HEADERS from its deployment",

		"deploy a ROUTER_SCHEMA_REGISTRY_URL=https://u:secret@r; deploy b":  "restore the last leader's ROUTER_SCHEMA_REGISTRY_URL",
		"deploy a ROUTER_TOPIC_ALLOW=x; stored-by 7abde496; deploy b":       "restore the last leader's ROUTER_TOPIC_ALLOW",
		"deploy a ROUTER_TOPIC=x; snapshot; start b ROUTER_SERVICE=staging": "restore the last leader's ROUTER_TOPIC, and use the last leader's ROUTER_SERVICE",
	} {
		if got := play(t, strings.Split(steps, "; ")...).newest().waitsFor.Correction(); !strings.HasPrefix(got, want) {
			t.Errorf("%s: the advice is %q, want %q", steps, got, want)
		}
	}
}

func TestCloneIsNotAdvisedToUseTheOriginalsValues(t *testing.T) {
	for steps, want := range map[string]string{
		"deploy a ROUTER_HEADERS=id; dump; start b " + elsewhere: "give a copy its own KAFKA_BROKERS or topics",
		"deploy a; snapshot; start b ROUTER_SERVICE=staging":     "use the last leader's ROUTER_SERVICE only if this relay belongs to the same service",
	} {
		if got := play(t, strings.Split(steps, "; ")...).newest().waitsFor.Correction(); !strings.HasPrefix(got, want) {
			t.Errorf("%s: the advice is %q", steps, got)
		}
	}
}

// Each step takes a minute, and the result is in minutes.
func TestPeriodsWithOtherTopics(t *testing.T) {
	const x, y = "deploy a ROUTER_TOPIC=x", "deploy a ROUTER_TOPIC=y"
	for _, c := range []struct {
		steps []string
		want  string
	}{
		{[]string{x, x + " ROUTER_HEADERS=id"}, ""},
		{[]string{y, x}, "[-2]"},
		{[]string{x, y}, "[2-]"},
		{[]string{x, y, x}, "[2-3]"},
		{[]string{x + " ROUTER_FORMAT=cloudevents", x + " ROUTER_FORMAT=native", "wait 400 days", x + " ROUTER_HEADERS=id"}, "[-2]"},
		{[]string{y, x, "stored-by 7abde496"}, "[-2]"},
		{[]string{y, x, "stored-by 7abde496", x, x}, "[-2]"},

		// The old leader can publish until the new one starts.
		{[]string{y + " ROUTER_HEADERS=id", "stop a", "accept ROUTER_TOPIC=x", "restart"}, "[-4]"},
		{[]string{y + " ROUTER_HEADERS=id", "stop a", "accept ROUTER_TOPIC=x", x, x}, "[-4]"},
	} {
		start := play(t).stored.Now
		minute := func(at time.Time) string {
			if at.IsZero() {
				return ""
			}
			return fmt.Sprint(at.Sub(start).Minutes())
		}

		audit := newCandidate(t, "ROUTER_TOPIC=x")
		var got string
		for _, s := range state.ErasOf([]state.Record{play(t, c.steps...).read(&audit)}).OtherTopics(audit.Outbox.Choices.Profile) {
			got += "[" + minute(s.From) + "-" + minute(s.Until) + "]"
		}
		if got != c.want {
			t.Errorf("%q: got %s, want %s", c.steps, got, c.want)
		}
	}
}

func TestHistoryIsLimited(t *testing.T) {
	var steps []string
	for i := range 60 {
		steps = append(steps, fmt.Sprint("deploy a ROUTER_TOPIC=t", i))
	}
	if earlier := play(t, steps...).stored.Earlier; len(earlier) != 50 || earlier[49].Value("ROUTER_TOPIC") != "t58" {
		t.Errorf("the history is %v", earlier)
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

// ReplaceCluster sets a field of the object routing, which jsonb_set would not create.
func TestRoutingIsStoredWithoutKafka(t *testing.T) {
	text, err := json.Marshal(play(t, "deploy a cluster=-").stored.Settings)
	if err != nil || !strings.Contains(string(text), `"routing":{`) {
		t.Errorf("the stored settings are %s: %v", text, err)
	}
}
