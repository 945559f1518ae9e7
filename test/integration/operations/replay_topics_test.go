package operations

import (
	"strings"
	"testing"

	"walrelay/test/integration/fixture"
)

func TestWarnsAboutCompactedTopics(t *testing.T) {
	t.Parallel()
	const warning = "is compacted"
	f := fixture.New(t, fixture.Set("KAFKA_TOPIC_CONFIG", "cleanup.policy=compact"), fixture.Set("LOG_LEVEL", "error"))
	rows(t, f, 3, "now()")
	if log := replay(t, f, 0, "--all"); strings.Contains(log, warning) {
		t.Errorf("warning about a new topic:\n%s", log)
	}

	for _, args := range [][]string{{"--to-id", "1", "--dry-run"}, {"--to-id", "1"}} {
		if log := replay(t, f, 0, args...); !strings.Contains(log, warning) {
			t.Errorf("%v: no warning:\n%s", args, log)
		}
	}
}

func TestTopicFlagAppliesToDebeziumFormat(t *testing.T) {
	t.Parallel()
	f := fixture.New(t, fixture.Set("ROUTER_FORMAT", "debezium"), fixture.Set("ROUTER_TOPIC", "{service}.live"),
		fixture.Set("ROUTER_TOPIC_RENAME", "(.*)=>${1}.v2"))
	rows(t, f, 1, "now()")
	replay(t, f, 0, "--all", "--topic", f.Service+".rebuild")
	if got := replayed(t, f, 1)[0].Topic; got != f.Service+".rebuild" {
		t.Errorf("replayed to %s", got)
	}
}

func TestSkippedRowShowsItsEventID(t *testing.T) {
	t.Parallel()
	f := fixture.New(t)
	f.Setenv("OUTBOX_COLUMN_EVENT_ID", "-")
	rows(t, f, 2, "now()")
	f.DB.Exec(t, "UPDATE outbox SET topic = 'not valid' WHERE id = 2")
	if log := replay(t, f, 1, "--all"); !strings.Contains(log, "row 2, event 2:") {
		t.Errorf("unexpected output:\n%s", log)
	}
}

func TestFilterMatchesPaddedValues(t *testing.T) {
	t.Parallel()
	f := fixture.New(t)
	f.DB.Exec(t, "ALTER TABLE outbox ALTER aggregate_id TYPE char(4)")
	rows(t, f, 2, "now()")
	replay(t, f, 0, "--aggregate-id", "k1")
	replay(t, f, 0, "--aggregate-id", "k2  ") // as in the record
	exactly(t, f, replayed(t, f, 2), "true")
}
