package docs

import (
	"fmt"
	"go/ast"
	"maps"
	"regexp"
	"slices"
	"strings"
	"testing"

	"walrelay/test/integration/fixture"
)

const metricsPage = "docs/reference/metrics.md"

// The texts of the page write ' for a backquote, and ’ for an apostrophe.
var pageQuotes = strings.NewReplacer("'", "`", "’", "'")

const metricsIntro = `<!-- Generated from the program’s code by "make metrics". -->
# Metrics

This page lists the Prometheus metrics that the relay serves at '/metrics', apart from the standard 'go_' and 'process_' ones. A relay omits those that have no
value yet, or that belong to a feature which it does not use. [Monitoring](../operate/monitoring.md) explains the most important ones.

Metrics have two prefixes. Those that start with 'outbox_' describe the backlog and the work of publishing it, and those that start with 'walrelay_' describe
the relay’s internals. To list them all, match both: '{__name__=~"outbox_.*|walrelay_.*"}'.

Some names of metrics, labels and alerts have other words for [dead letters](../operate/dead-letters.md). 'set_aside' and 'held' refer to all dead letters.
'poison' and 'unpublishable' refer to those that have an error, and 'behind' to the events that they block. 'parked' keys are blocked keys. In a consumer’s
metrics, 'dead_letter' means a [failed event](../events/consumers.md#failed-events).

With [pipelines](../advanced/pipelines.md) or [shards](../advanced/shards.md), a relay’s metrics also have the labels 'pipeline' and 'shard'. The producers of
the [pool](../advanced/tenants.md#the-pool) have the label 'worker'.
`

// A metric belongs to the last section that has its prefix.
var metricSections = []struct{ title, prefix, intro string }{
	{"The outbox", "outbox_", `'outbox_pending', 'outbox_lag_seconds', 'outbox_led' and 'outbox_set_aside' describe the table, so the leader and every standby
report them. Aggregate them with 'max', not 'sum'. They are absent while PostgreSQL is unreachable, because an old value would look like a healthy one.

'outbox_pending' counts up to ten million rows. It is absent if counting takes more than 5 s, but 'outbox_lag_seconds' usually remains available.
If any query for the metrics fails or times out, the relay logs 'a monitoring query failed', and omits only the metrics that depend on it.

'outbox_lag_seconds' is an estimate. It can be too low by up to a minute, because the relay samples the table periodically. It can be too high for the rows of a
long transaction, because the relay infers a row’s age from its transaction id, which is assigned before the commit.

After a restart, the relay has no samples yet, and uses 'created_at' instead. The lag is then too low if the table lacks that column, and too high if writers
backdate it.`},
	{"The relay", "walrelay_", `The histogram 'walrelay_commit_to_ack_seconds' covers only streamed events. It shows a stall only afterwards, so alert on
'outbox_lag_seconds'. The label 'cause' gives the [cause of a gap](../operate/slot.md#causes) or [of a change of mode](#causes-of-a-change-of-mode).`},
	{"The replication slot", "walrelay_slot_", `Monitoring explains [how to read the slot’s lag](../operate/monitoring.md#replication-slot-lag).`},
	{"The producer", "walrelay_sink_", `The metrics of transactions exist only with [exactly-once](../concepts/exactly-once.md).`},
	{"The Kafka client", "walrelay_kafka_", `These come from the library franz-go. Those whose names end in 'buffered_…_total' are gauges. They are
served without a type, because '_total' normally denotes a counter.`},
	{"The Go consumer", "walrelay_inbox_", `Your service serves these if you give its consumer a [registry](../events/go.md#monitoring). Every replica reports
the same failed events, so aggregate those with 'max'.`},
}

const causesIntro = `
## Causes of a change of mode

If the relay [falls back to polling](../operate/slot.md#fallback-to-polling), its log and 'walrelay_mode_changes_total' give a cause from this table.

Two other causes need no action. 'backlog' means that the table has pending rows that are older than the slot, at the first start or after a gap. The relay
polls those even with 'RELAY_MODE=wal'. 'recovered' is the return to streaming.

| 'cause' | Meaning |
|---|---|
`

func TestMetricsReference(t *testing.T) {
	all := programMetrics(t)
	rows := make([]string, len(metricSections))
	for _, name := range slices.Sorted(maps.Keys(all)) {
		section := 0
		for i, s := range metricSections {
			if strings.HasPrefix(name, s.prefix) {
				section = i
			}
		}
		rows[section] += all[name].row()
	}

	want := pageQuotes.Replace(metricsIntro)
	for i, s := range metricSections {
		want += fmt.Sprintf("\n## %s\n\n%s\n\n| Metric | Type | Labels | Help |\n|---|---|---|---|\n%s", s.title, pageQuotes.Replace(s.intro), rows[i])
	}
	want += pageQuotes.Replace(causesIntro) + causeRows(t)

	if *update {
		rewrite(t, metricsPage, want)
	} else if read(t, metricsPage) != want {
		t.Errorf("%s is out of date: run make metrics", metricsPage)
	}
}

func (m metric) row() string {
	var labels []string
	for _, label := range slices.Sorted(slices.Values(m.labels)) {
		labels = append(labels, "`"+label+"`")
	}

	help := strings.NewReplacer("|", `\|`, "<", "&lt;").Replace(m.help)
	return fmt.Sprintf("| `%s` | %s | %s | %s |\n", m.name, m.kind, strings.Join(labels, ", "), help)
}

// causeRows returns the values of postgres.ModeError.Cause, with their comments.
func causeRows(t *testing.T) (rows string) {
	inspectProgram(t, func(n ast.Node) {
		block, ok := n.(*ast.GenDecl)
		if !ok || block.Doc.Text() != "Values of ModeError.Cause.\n" {
			return
		}

		for _, spec := range block.Specs {
			constant := spec.(*ast.ValueSpec)
			rows += fmt.Sprintf("| `%s` | %s |\n", literalText(constant.Values[0]), strings.TrimSpace(constant.Comment.Text()))
		}
	})

	if rows == "" {
		t.Fatal("the program has no constants with the comment: Values of ModeError.Cause.")
	}
	return rows
}

func TestMetricsOfAlertsAreInTheReference(t *testing.T) {
	const rules = "deploy/prometheus/walrelay.rules.yaml"
	page := read(t, metricsPage)
	used := regexp.MustCompile(`\b((?:outbox|walrelay)_\w+?)(?:_bucket|_count|_sum)?\b`).FindAllStringSubmatch(read(t, rules), -1)
	if len(used) == 0 {
		t.Fatalf("%s uses no metric", rules)
	}

	for _, name := range used {
		isTable := name[1] == "walrelay_state" // which a description mentions
		if !isTable && !strings.Contains(page, "\n| `"+name[1]+"` |") {
			t.Errorf("%s uses %s, which %s lacks", rules, name[1], metricsPage)
		}
	}
}

func TestServedMetricsAreInTheReference(t *testing.T) {
	if testing.Short() {
		t.Skip("needs servers: not with -short")
	}

	f := fixture.New(t, fixture.Set("RELAY_MODE", "auto"), fixture.Set("RELAY_DELIVERY", "exactly-once"), fixture.Set("OUTBOX_RETENTION", "7d"))
	relay := f.Binary(t).Ready(t)

	// The switch from polling replaces the Kafka client, and so its metrics.
	fixture.Await(t, "the relay streams", func() bool { return relay.Status(t).Phase == "streaming" })
	fixture.Commit(t, f.Writer(t), fixture.Order("1"))
	f.Events(t, 1)

	var served string
	fixture.Await(t, "the metrics of the slot", func() bool {
		served = relay.Metrics(t)
		return strings.Contains(served, "\nwalrelay_slot_retained_bytes ")
	})
	relay.Stop(t)

	// Each family has its help, its type and at least one series.
	families := regexp.MustCompile(`(?m)^# HELP (\w+) (.*)\n# TYPE \w+ (\w+)\n\w+(.*)$`).FindAllStringSubmatch(served, -1)
	if len(families) != strings.Count(served, "# TYPE ") {
		t.Fatalf("cannot parse the metrics:\n%s", served)
	}

	page := read(t, metricsPage)
	labelName := regexp.MustCompile(`[{,](\w+)="`)
	for _, family := range families {
		m := metric{name: family[1], help: family[2], kind: family[3]}
		for _, label := range labelName.FindAllStringSubmatch(family[4], -1) {
			if label[1] != "le" { // a histogram's bucket
				m.labels = append(m.labels, label[1])
			}
		}

		standard := strings.HasPrefix(m.name, "go_") || strings.HasPrefix(m.name, "process_")
		if !standard && !strings.Contains(page, m.row()) {
			t.Errorf("%s lacks this metric of the relay:\n%s", metricsPage, m.row())
		}
	}

	// The Kafka client also registers metrics that it never records.
	needsAnotherEvent := regexp.MustCompile(`_(errors|disconnects|fetch_bytes)_total$`)
	for _, row := range regexp.MustCompile(`(?m)^\| .(walrelay_kafka_\w+)`).FindAllStringSubmatch(page, -1) {
		if name := row[1]; !needsAnotherEvent.MatchString(name) && !strings.Contains(served, "# TYPE "+name+" ") {
			t.Errorf("%s lists %s, which the relay does not serve", metricsPage, name)
		}
	}
}
