package upgrades

import (
	"strings"
	"testing"

	"walrelay/postgres/table"
	"walrelay/test/settings"
	"walrelay/test/staterow"
)

// change is a restart with other settings, while dead letters and unpublished rows wait.
type change struct {
	from, to string // NAME=value pairs; independent settings with the same outcome share a case
	outcome  settings.Outcome
	reason   string // of a refusal

	before, between string // SQL to run before the first relay, and while none runs
}

const (
	harmless, handled, refused = settings.Harmless, settings.Handled, settings.Refused

	debeziumFormat = "ROUTER_FORMAT=debezium ROUTER_TOPIC={service}.{aggregate_type}"
	shards         = "RELAY_MODE=polling RELAY_SHARDS=2"
	leftKeep       = "ran with RELAY_AFTER_PUBLISH=keep"
	otherSlot      = `used slot "{db}", which is intact`
)

var changes = []change{
	{to: "RELAY_MODE=polling", outcome: handled},
	{from: "RELAY_MODE=polling", to: "RELAY_MODE=wal", outcome: handled},
	{to: exactlyOnce, outcome: harmless},
	{from: exactlyOnce, to: "RELAY_DELIVERY=at-least-once", outcome: harmless},
	{to: "RELAY_AFTER_PUBLISH=delete", outcome: harmless},
	{from: "RELAY_AFTER_PUBLISH=delete RELAY_KEEP_DEAD_LETTERS=true", to: "RELAY_AFTER_PUBLISH=keep", outcome: harmless},
	{from: keep, to: "RELAY_AFTER_PUBLISH=mark", outcome: handled},
	{from: keep, to: "RELAY_AFTER_PUBLISH=delete", outcome: refused, reason: leftKeep},
	{to: "RELAY_ON_POISON=halt", outcome: refused, reason: "dead letters wait"},
	{from: keep, to: "RELAY_KEEP_DEAD_LETTERS=false", outcome: refused, reason: "dead letters wait"},
	{from: "RELAY_DEAD_LETTER_TOPIC={svc}.dead", to: "RELAY_DEAD_LETTER_TOPIC={svc}.dead2", outcome: harmless},
	{from: "RELAY_MODE=polling", to: "RELAY_EXISTING_ROWS=skip POLLING_NOTIFY_CHANNEL=other", outcome: harmless},
	{from: "RELAY_MODE=polling", to: "RELAY_SHARDS=2", outcome: refused, reason: "the table's shard count is 1"},

	{to: "OUTBOX_TABLE=events", outcome: handled, between: "ALTER TABLE outbox RENAME TO events; ALTER TABLE outbox_dead_letter RENAME TO events_dead_letter"},
	{to: "OUTBOX_TABLE=invoices", outcome: refused, reason: "public.outbox", between: "CREATE TABLE invoices (LIKE outbox INCLUDING ALL)"},
	{to: "OUTBOX_COLUMN_ID=event_id", outcome: refused, reason: "identifies rows by other columns"},
	{to: "OUTBOX_COLUMN_EVENT_ID=-", outcome: refused, reason: "identifies rows by other columns"},
	{to: "OUTBOX_COLUMN_PUBLISHED_AT=sent_at OUTBOX_PENDING=sent_at", outcome: refused, reason: "would be published again",
		before: "ALTER TABLE outbox ADD sent_at timestamptz; COMMENT ON COLUMN outbox.published_at IS '" + table.MarkComment + "'"},
	{to: "OUTBOX_COLUMN_AGGREGATE_TYPE=event_type OUTBOX_COLUMN_EVENT_TYPE=aggregate_type", outcome: handled},
	{to: "OUTBOX_COLUMN_AGGREGATE_ID=event_type", outcome: handled},
	{from: shards, to: "OUTBOX_COLUMN_AGGREGATE_ID=event_type", outcome: refused, reason: "is sharded by"},
	{from: "ROUTER_TOPIC={service}.events", to: "OUTBOX_COLUMN_TOPIC=-", outcome: handled, before: "ALTER TABLE outbox ALTER topic SET DEFAULT '{svc}.own'"},
	{to: "OUTBOX_COLUMN_PARTITION_KEY=event_type", outcome: handled},
	{from: shards, to: "OUTBOX_COLUMN_PARTITION_KEY=event_type", outcome: refused, reason: "is sharded by"},

	{to: "REPLICATION_SLOT={db}_2", outcome: handled, between: "SELECT pg_copy_logical_replication_slot('{db}', '{db}_2')"},
	{from: keep, to: "REPLICATION_SLOT={db}x", outcome: refused, reason: otherSlot},
	{from: "RELAY_MODE=auto " + exactlyOnce, to: "REPLICATION_SLOT={db}x", outcome: refused, reason: otherSlot},
	{from: keep, to: "REPLICATION_SLOT={db}_2", outcome: refused, reason: otherSlot, between: "SELECT pg_create_logical_replication_slot('{db}_2', 'pgoutput')"},
	{to: "REPLICATION_PUBLICATION=next", outcome: handled, before: "CREATE PUBLICATION next FOR TABLE outbox WITH (publish = 'insert')"},
	{from: "RELAY_MODE=auto", to: "REPLICATION_PUBLICATION=typo", outcome: refused, reason: "does not exist"},
	{from: keep, to: "REPLICATION_PUBLICATION=typo", outcome: refused, reason: "may be newer",
		between: "CREATE PUBLICATION typo FOR TABLE outbox WITH (publish = 'insert')"},
	{from: keep + " REPLICATION_MESSAGE_PREFIX=outbox", to: "REPLICATION_MESSAGE_PREFIX=other", outcome: refused, reason: `"outbox"`},

	{to: "ROUTER_SERVICE={svc}.next ROUTER_TOPIC={service}.events", outcome: handled},
	{to: "ROUTER_TOPIC_MAP=order={svc}.orders ROUTER_FORMAT=cloudevents", outcome: handled},
	{from: debeziumFormat, to: "ROUTER_TOPIC_REGEX=O(.*) ROUTER_TOPIC_RENAME=(.*)=>${1}.next", outcome: handled},

	{to: "KAFKA_TOPIC_PARTITIONS=3 KAFKA_TOPIC_REPLICATION_FACTOR=3 KAFKA_TOPIC_CONFIG=retention.ms=-1 REPLICATION_FAILOVER=false", outcome: harmless},
	{from: exactlyOnce, to: "KAFKA_TRANSACTIONAL_ID=shop", outcome: harmless},

	{from: "OUTBOX_TABLES=public.outbox REPLICATION_SLOT= REPLICATION_PUBLICATION= REPLICATION_SLOT_BUDGET=100",
		to: "OUTBOX_TABLES=pub*.outbox", outcome: handled},
}

// setting returns the first name that changes.
func (c change) setting() string {
	name, _, _ := strings.Cut(c.to, "=")
	return name
}

func (c change) renamesStream() bool {
	return c.setting() == "REPLICATION_SLOT" || c.setting() == "REPLICATION_PUBLICATION"
}

func TestEveryOutcomeIsExercised(t *testing.T) {
	t.Parallel()
	untested := map[string]bool{}
	for _, s := range settings.AllStored() {
		for _, outcome := range s.Outcomes {
			untested[s.Name+" is "+string(outcome)] = outcome != settings.Reported // TestDifferences requires a case for those
		}
	}

	for _, c := range changes {
		for assignment := range strings.FieldsSeq(c.to) {
			name, _, _ := strings.Cut(assignment, "=")
			key := name + " is " + string(c.outcome)
			if _, listed := untested[key]; !listed {
				t.Errorf("settings.AllStored does not say that a change of %s", key)
			}
			untested[key] = false
		}
	}

	for key, missing := range untested {
		if missing {
			t.Errorf("no case shows that a change of %s", key)
		}
	}
}

// Each event is published once and in order. After a refusal, the old settings work as before.
func TestChangeOfAStoredSetting(t *testing.T) {
	t.Parallel()
	for _, c := range changes {
		t.Run(c.setting()+" is "+string(c.outcome), func(t *testing.T) {
			t.Parallel()
			c.exercise(install(t, c.from))
		})
	}
}

func (c change) exercise(in *installation) {
	t := in.t
	in.DB.Exec(t, in.expand(c.before))
	relay := in.start()
	in.write()
	in.awaitEvents()
	relay.Stop(t)

	// The next event becomes a dead letter, and blocks the later ones under their old topic and key.
	restore := in.set("ROUTER_TOPIC_ALLOW=none")
	relay = in.start()
	in.write()
	in.awaitDeadLetters("1")
	relay.Stop(t)
	restore()
	in.command(0, "accept", "--yes") // the removal of ROUTER_TOPIC_ALLOW
	in.write()

	in.await("0", "SELECT count(*) FROM pg_replication_slots WHERE active AND database = current_database()")
	in.DB.Exec(t, in.expand(c.between))
	restore = in.set(c.to)
	if c.setting() == "ROUTER_SERVICE" {
		in.command(0, "accept", "--yes")
	}
	if c.outcome == refused {
		const streamState = "SELECT string_agg(s::text, ' ' ORDER BY outbox, shard) FROM walrelay_state s WHERE outbox ~ '^outbox' AND shard > " + staterow.Phase
		const slots = "SELECT coalesce(string_agg(slot_name, ' ' ORDER BY slot_name), '') FROM pg_replication_slots WHERE database = current_database()"
		before := in.DB.Text(t, streamState) + in.DB.Text(t, slots)
		in.expectRefusal(c.reason)
		if after := in.DB.Text(t, streamState) + in.DB.Text(t, slots); after != before && (c.reason == leftKeep || c.renamesStream()) {
			t.Errorf("the refused relay has changed the state from\n%s to\n%s", before, after)
		}
		restore()
	}
	if name := in.Config(t).Outbox.Table; !strings.HasSuffix(name, "outbox") {
		in.table = name
	}

	relay = in.start()
	in.write()
	in.awaitDeadLetters("3")

	retry := []string{"dead-letter", "retry"}
	if c.setting() == "OUTBOX_TABLES" {
		retry = append(retry, "--pipeline", "public.outbox")
	}

	in.command(0, retry...)
	in.write()
	in.awaitEvents()
	relay.Stop(t)
	in.expectEachOnce()
}

func (in *installation) awaitDeadLetters(want string) {
	in.t.Helper()
	in.await(want, "SELECT count(*) FROM "+in.table+"_dead_letter WHERE letter_done_at IS NULL")
}
