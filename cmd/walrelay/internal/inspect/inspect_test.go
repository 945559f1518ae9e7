package inspect

import (
	"fmt"
	"os"
	"slices"
	"strings"
	"testing"

	"walrelay/cmd/walrelay/internal/inspect/guess"
	"walrelay/test/harness"
	"walrelay/test/staterow"
)

func TestMain(m *testing.M) { os.Exit(harness.Run(m)) }

// awkward is a table whose names and values all need quoting.
const awkward = `CREATE SCHEMA "Shop"; ` +
	`CREATE TABLE "Shop"."Order Events" ("order" bigint GENERATED ALWAYS AS IDENTITY PRIMARY KEY, "Event Type" text NOT NULL, "aggregate-id" text NOT NULL,
	"select" jsonb NOT NULL, "Status" text NOT NULL DEFAULT 'it''s new, here' CHECK ("Status" IN ('it''s new, here', 'SENT')), ` +
	`"Created At" timestamptz NOT NULL DEFAULT now());
INSERT INTO "Shop"."Order Events" ("Event Type", "aggregate-id", "select", "Status", "Created At") ` +
	`VALUES ('made', '1', '{"a": 1}', DEFAULT, now() - interval '3 days'), ('made', '2', '{}', DEFAULT, now()),
	('made', '3', '{}', 'SENT', now())`

func TestMarkOfAStreamedTableIsAQuestion(t *testing.T) {
	db := harness.Postgres(t).Database(t)
	db.Exec(t, `CREATE TABLE flagged (id serial PRIMARY KEY, payload jsonb, is_acknowledged boolean);
		CREATE TABLE timed (id serial PRIMARY KEY, payload jsonb, published_at timestamptz) PARTITION BY RANGE (id);
		CREATE TABLE timed_1 PARTITION OF timed DEFAULT;
		CREATE TABLE polled (id serial PRIMARY KEY, payload jsonb, sent_at timestamptz);
		CREATE PUBLICATION connector FOR TABLE flagged, timed; CREATE PUBLICATION walrelay FOR TABLE polled`)

	expect := func(table, want string, environ ...string) {
		t.Helper()
		r, err := inspectTable(t.Context(), db.Connect(t), table, environ)
		if err != nil {
			t.Fatal(err)
		}

		var got []string
		for _, s := range r.Settings {
			if strings.Contains(s.Question, "streams this table") {
				got = append(got, "ask "+s.Value)
			} else if strings.Contains(s.Name, "PUBLISHED") || s.Name == "OUTBOX_PENDING" {
				got = append(got, s.Value)
			}
		}
		if strings.Join(got, "; ") != want {
			t.Errorf("%s: got %q, want %s", table, got, want)
		}
	}

	expect("flagged", "-; is_acknowledged=false,is_acknowledged; is_acknowledged=true")
	db.Exec(t, "SELECT pg_create_logical_replication_slot('connector_' || md5(current_database()), 'pgoutput')")
	defer db.Exec(t, "SELECT pg_drop_replication_slot('connector_' || md5(current_database()))")

	expect("flagged", "-; ask is_acknowledged=false,is_acknowledged; ask is_acknowledged=true")
	expect("timed", "-; ask published_at")
	expect("timed", "", "OUTBOX_COLUMN_PUBLISHED_AT=published_at")
	expect("timed", "", "RELAY_AFTER_PUBLISH=delete")
	expect("polled", "sent_at")

	db.Exec(t, fmt.Sprintf(`CREATE TABLE walrelay_state AS SELECT outbox, %s AS shard, 0::oid AS table_oid, 0::bigint AS system_id, snapshot, now() AS updated_at
		FROM (VALUES ('timed', '{"mark_column": "published_at"}'), ('flagged', '{"after_publish": "keep"}')) s (outbox, snapshot)`, staterow.Settings))
	expect("timed", "")
	expect("flagged", "-; ask is_acknowledged=false,is_acknowledged; ask is_acknowledged=true")
}

func TestNamesThatNeedQuoting(t *testing.T) {
	db := harness.Postgres(t).Database(t)
	db.Exec(t, awkward)
	for _, input := range []string{"Order Events", "order events", "Shop.Order Events", `"Shop"."Order Events"`} {
		r, err := inspectTable(t.Context(), db.Connect(t), input, nil)
		if err != nil {
			t.Fatalf("%s: %v", input, err)
		}

		lines, err := envFile(r.Settings)
		want := `OUTBOX_TABLE='Shop.Order Events'
OUTBOX_COLUMN_ID=order
OUTBOX_COLUMN_EVENT_ID=-
OUTBOX_COLUMN_AGGREGATE_TYPE=-
OUTBOX_COLUMN_AGGREGATE_ID=aggregate-id
OUTBOX_COLUMN_EVENT_TYPE='Event Type'
OUTBOX_COLUMN_PAYLOAD=select
OUTBOX_COLUMN_CREATED_AT='Created At'
OUTBOX_COLUMN_PUBLISHED_AT=-
OUTBOX_PENDING='Status="it'"'"'s new, here"'
OUTBOX_PUBLISHED=Status=SENT
`
		if err != nil || lines != want {
			t.Errorf("%s: error %v, settings\n%s\nwant\n%s", input, err, lines, want)
		}
		if len(r.Rows) != 2 || r.Rows[0].Rows != 2 || r.Rows[0].Disposition != Pending || r.Rows[1].Rows != 1 || r.Rows[1].Disposition != Published {
			t.Errorf("%s: rows %+v", input, r.Rows)
		}
		if r.Rows[0].Newest.Sub(*r.Rows[0].Oldest).Hours() < 71 {
			t.Errorf("the pending rows are from %s to %s, want three days", r.Rows[0].Oldest, r.Rows[0].Newest)
		}
	}

	if _, err := inspectTable(t.Context(), db.Connect(t), "nowhere", nil); err == nil || !strings.Contains(err.Error(), `"nowhere"`) {
		t.Errorf("missing table: error %v", err)
	}
}

func TestCandidates(t *testing.T) {
	const events = ` (id uuid PRIMARY KEY, event_type text NOT NULL, payload jsonb NOT NULL, published_at timestamptz)`
	db := harness.Postgres(t).Database(t)
	db.Exec(t, `CREATE TABLE orders (id bigint PRIMARY KEY, status text NOT NULL, data jsonb); `+
		`CREATE TABLE documents (id uuid PRIMARY KEY, type text, body text, created_at timestamptz);
		CREATE TABLE inbox (id uuid PRIMARY KEY, event_type text, event_id uuid, payload jsonb, processed_at timestamptz);
		CREATE SCHEMA a; CREATE SCHEMA b; CREATE TABLE a.outbox`+events+`; CREATE TABLE b.outbox`+events+`;
		CREATE TABLE domain_events (event_id uuid PRIMARY KEY, event_name text NOT NULL, body jsonb NOT NULL, is_sent boolean NOT NULL DEFAULT false);
		CREATE TABLE mail_outbox (id bigint PRIMARY KEY, letter_type text, letter_id bigint);
		CREATE TABLE measures (id bigint, payload jsonb, at date) PARTITION BY RANGE (at); CREATE TABLE measures_outbox PARTITION OF measures DEFAULT`)

	all, err := findCandidates(t.Context(), db.Connect(t), nil)
	if err != nil {
		t.Fatal(err)
	}

	var names, refused []string
	for _, c := range all {
		if c.Refused == "" {
			names = append(names, c.Name)
		} else {
			refused = append(refused, c.Name)
		}
	}
	if want := []string{"a.outbox", "b.outbox", "public.domain_events"}; !slices.Equal(names, want) {
		t.Errorf("%v look like an outbox, want %v", names, want)
	}
	if want := []string{"public.mail_outbox"}; !slices.Equal(refused, want) {
		t.Errorf("%v are refused, want %v", refused, want)
	}
	if groups := sameColumns(all); len(groups) != 1 || len(groups[0]) != 2 {
		t.Errorf("equal tables: %v, want a.outbox and b.outbox", groups)
	}
}

// Publishing the table of e-mails would set its sent_at, although the outbox only needs a setting.
func TestGenericTableDoesNotReplaceARefusedOutbox(t *testing.T) {
	db := harness.Postgres(t).Database(t)
	db.Exec(t, "CREATE TABLE emails (id bigserial PRIMARY KEY, type text, body text, sent_at timestamptz)")
	p := inspectPrinter{env: true}
	conn := db.Connect(t)
	if name, err := p.choose(t.Context(), conn); name != "public.emails" {
		t.Errorf("chose %q: %v", name, err)
	}

	db.Exec(t, "CREATE TABLE order_outbox (id bigint PRIMARY KEY, order_id bigint)")
	name, err := p.choose(t.Context(), conn)
	if text := fmt.Sprint(err); !strings.Contains(text, "public.order_outbox cannot be published") || !strings.Contains(text, "public.emails has a payload") {
		t.Errorf("chose %q: %v", name, err)
	}
}

// The preview reports unpublishable and oversized rows.
func TestPreview(t *testing.T) {
	db := harness.Postgres(t).Database(t)
	db.Exec(t, `CREATE TABLE outbox (id bigint GENERATED ALWAYS AS IDENTITY, created_at timestamptz NOT NULL DEFAULT now(), `+
		`topic text NOT NULL, payload text, done boolean NOT NULL DEFAULT false,
		PRIMARY KEY (id, created_at)) PARTITION BY RANGE (created_at); CREATE TABLE outbox_rest PARTITION OF outbox DEFAULT;
		INSERT INTO outbox (topic, payload, done) VALUES ('old', '', true), ('large', repeat('x', 2000000), false), `+
		`('no topic', '', false), ('small', 'it', false), ('fourth', '', false)`)

	conn := db.Connect(t)
	r, err := inspectTable(t.Context(), conn, "outbox", nil)
	if err != nil {
		t.Fatal(err)
	}

	r.Preview(t.Context(), conn, []string{"DATABASE_URL=" + db.URL()})
	if len(r.Problems) > 0 || len(r.Records) != 3 {
		t.Fatalf("problems %v, records %+v", r.Problems, r.Records)
	}

	large := r.Records[0]
	refused := r.Records[1]
	small := r.Records[2]
	if !large.Large || large.Topic != "large" || !strings.Contains(refused.Refused, `"no topic"`) || small.Value == nil || *small.Value != "it" {
		t.Errorf("records %+v", r.Records)
	}

	db.Exec(t, r.Index)
	r.Index = ""
	if r.Preview(t.Context(), conn, []string{"DATABASE_URL=" + db.URL()}); r.Index != "" {
		t.Errorf("still suggests an index after creating it: %s", r.Index)
	}
}

// The error names the setting whose value is not portable.
func TestEnvRejectsUnportableValues(t *testing.T) {
	for value, want := range map[string]string{`status=App\Sent`: "backslash", "status=a\rb": `a\rb`, "name ": "space", `"x`: "quote"} {
		lines, err := envFile([]guess.Setting{{Name: "OUTBOX_PENDING", Value: value}})
		if lines != "" || err == nil || !strings.Contains(err.Error(), "OUTBOX_PENDING") || !strings.Contains(err.Error(), want) {
			t.Errorf("%q: %q, error %v; want one of %s", value, lines, err, want)
		}
	}
}
