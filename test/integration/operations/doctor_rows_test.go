package operations

import (
	"fmt"
	"slices"
	"strings"
	"testing"

	"walrelay/test/integration/fixture"
)

// warning returns doctor's warning that contains text.
func warning(t *testing.T, findings []fixture.Finding, text string) fixture.Finding {
	t.Helper()
	at := slices.IndexFunc(findings, func(f fixture.Finding) bool { return f.Status == "warn" && strings.Contains(f.Text, text) })
	if at < 0 {
		t.Fatalf("no warning contains %q: %+v", text, findings)
	}
	return findings[at]
}

// applyFix runs the SQL of a finding, and adopts its settings.
func applyFix(t *testing.T, f *fixture.Fixture, finding fixture.Finding) {
	t.Helper()
	for _, step := range finding.Fix {
		switch name, value, _ := strings.Cut(step.Text, "="); step.How {
		case "sql":
			f.DB.Exec(t, step.Text)
		case "set":
			f.Setenv(name, strings.Trim(value, "'"))
		}
	}
}

func TestMistakesOfAModel(t *testing.T) {
	t.Parallel()
	f := fixture.New(t)
	const insert = "INSERT INTO outbox (aggregate_type, aggregate_id, event_type, payload, headers, partition_key, published_at) VALUES "
	mistakes := []string{"zero time in published_at", "empty partition_key", "encoded twice", `without a value ("correlation_id")`}
	check := func(want bool) []fixture.Finding {
		findings := f.Doctor(t)
		inspected := strings.Join(strings.Fields(f.Walrelay(t, 0, "inspect", "outbox")), " ")
		for _, text := range mistakes {
			if warns(findings, text) != want || strings.Contains(inspected, text) != want {
				t.Errorf("want a warning of %s: %v\n%+v\n%s", text, want, findings, inspected)
			}
		}
		return findings
	}

	f.DB.Exec(t, insert+`('Order', '1', 'Created', '"text"', '{"a": ""}', NULL, now()), ('Order', '1', 'Created', '"42"', NULL, 'k', 'epoch'),
		('Order', '1', 'Created', NULL, NULL, NULL, NULL)`)
	check(false)

	f.DB.Exec(t, insert+`('Order', '2', 'Created', '{}', NULL, NULL, '0001-01-01'), ('Order', '3', 'Created', '{}', NULL, '', NULL),
		('Order', '4', 'Created', to_jsonb('{"total": 9}'::text), NULL, NULL, now()), ('Order', '5', 'Created', '{}', '{"correlation_id": null}', NULL, now())`)
	applyFix(t, f, warning(t, check(true), mistakes[0]))
	if pending := f.DB.Text(t, "SELECT string_agg(id::text, ' ' ORDER BY id) FROM outbox WHERE published_at IS NULL"); pending != "3 4 5" {
		t.Errorf("after the fix, rows %s are pending", pending)
	}
}

// With a status column, published_at does not decide whether a row is published.
func TestZeroTimeIsHarmlessWithAStatus(t *testing.T) {
	t.Parallel()
	f := fixture.New(t)
	f.DB.Exec(t, "ALTER TABLE outbox ADD status text DEFAULT 'NEW'; "+
		"INSERT INTO outbox (aggregate_type, aggregate_id, event_type, published_at) VALUES ('Order', '1', 'Created', '0001-01-01')")
	if findings := fixture.Doctor(t, append(f.Environ(), "OUTBOX_PENDING=status=NEW", "OUTBOX_PUBLISHED=status=SENT")); warns(findings, "zero time") {
		t.Errorf("%+v", findings)
	}
}

// Rows whose content is too large or cannot be sent still show their topics.
func TestSampleOfUnreadableRows(t *testing.T) {
	t.Parallel()
	f := fixture.New(t, fixture.Encoded("SQL_ASCII"), fixture.Payload("text"))
	for _, c := range []struct{ event, payload string }{
		{"large", "(SELECT string_agg(md5(n::text), '') FROM generate_series(1, 10000) n)"},
		{"invalid", `convert_from('\xff', 'SQL_ASCII')`},
	} {
		f.DB.Exec(t, "INSERT INTO outbox (aggregate_type, aggregate_id, event_type, payload) VALUES ('Order', '1', '"+c.event+"', "+c.payload+")")
		expectFinding(t, f, "ok", "topics", f.Service+".order."+c.event)
	}
}

// Published rows count too, because none is pending before a cutover or a change of settings.
func TestRowsThatHaveATopicButCannotBePublished(t *testing.T) {
	t.Parallel()
	f := fixture.New(t)
	const insert = "INSERT INTO outbox (aggregate_type, aggregate_id, event_type, headers, published_at) VALUES "
	const null, headers = `column "aggregate_id" is NULL`, "not a JSON object"
	f.DB.Exec(t, "ALTER TABLE outbox ALTER aggregate_id DROP NOT NULL, DROP CONSTRAINT outbox_headers_check")
	f.DB.Exec(t, insert+"('Order', NULL, 'Created', NULL, now()), ('Order', '1', 'Created', NULL, NULL)")
	fixture.Contains(t, warning(t, f.Doctor(t), null).Text, "as in row 1,")

	f.DB.Exec(t, insert+"('Order', '1', 'Created', '[1]', NULL), ('Order', NULL, 'Created', NULL, NULL)")
	findings := f.Doctor(t)
	fixture.Contains(t, fmt.Sprint(warning(t, findings, null).Fix), "OUTBOX_COLUMN_AGGREGATE_ID")
	warning(t, findings, headers)

	findings = fixture.Doctor(t, append(f.Environ(), "RELAY_AFTER_PUBLISH=keep", "RELAY_MODE=wal"))
	if !warns(findings, null) || !warns(findings, headers) {
		t.Errorf("with keep: %+v", findings)
	}

	if findings := fixture.Doctor(t, append(f.Environ(), "OUTBOX_COLUMN_AGGREGATE_ID=-")); warns(findings, null) {
		t.Errorf("after the fix: %+v", findings)
	}
}

// Each of the rows has a reason of its own, and they reach the limit for such warnings.
func TestWarningsOfRowsDoNotHideATopic(t *testing.T) {
	t.Parallel()
	f := fixture.New(t, fixture.Set("ROUTER_PARTITION", "part"))
	f.DB.Exec(t, "ALTER TABLE outbox ADD part int")
	f.DB.Exec(t, "INSERT INTO outbox (aggregate_type, aggregate_id, event_type, topic) VALUES ('Order', '1', 'Created', 'bad topic')")
	f.DB.Exec(t, "INSERT INTO outbox (aggregate_type, aggregate_id, event_type, part) SELECT 'Order', n, 'Created', -n FROM generate_series(1, 5) n")
	warning(t, f.Doctor(t), `"bad topic"`)
}

// Rails writes an identity column to schema.rb as "default: nil".
func TestRowIDThatHasLostItsIdentity(t *testing.T) {
	t.Parallel()
	f := fixture.New(t)
	const insert, text = "INSERT INTO outbox (aggregate_type, aggregate_id, event_type) VALUES ('Order', '1', 'Created')", "nothing generates the row id"
	f.DB.Exec(t, insert+"; ALTER TABLE outbox ALTER id DROP IDENTITY")
	applyFix(t, f, warning(t, f.Doctor(t), text))
	f.DB.Exec(t, insert)
	if findings := f.Doctor(t); warns(findings, text) {
		t.Errorf("after the fix: %+v", findings)
	}

	// An application's own table may get its ids from the ORM.
	f.DB.Exec(t, "ALTER TABLE outbox ALTER id DROP IDENTITY, DROP partition_key")
	if findings := f.Doctor(t); warns(findings, text) {
		t.Errorf("another layout: %+v", findings)
	}
}

// No row is pending, and the user has yet to choose the topic.
func TestInspectChecksRowsWithoutATopic(t *testing.T) {
	t.Parallel()
	f := fixture.New(t, fixture.Bare())
	f.DB.Exec(t, `CREATE TABLE events (id bigserial PRIMARY KEY, payload jsonb, headers jsonb, sent_at timestamptz);
		INSERT INTO events (payload, headers, sent_at) VALUES ('{}', '{"user": null}', now())`)
	fixture.Contains(t, strings.Join(strings.Fields(f.Walrelay(t, 0, "inspect", "events")), " "), `without a value ("user")`)
}
