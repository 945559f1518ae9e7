package main

import (
	"bytes"
	"encoding/json"
	"strings"
	"testing"
	"unicode/utf8"

	"walrelay/cmd/walrelay/internal/cli"
	"walrelay/cmd/walrelay/internal/printer"
	"walrelay/test/harness"
)

// runInspect runs inspect on a database and returns its exit code and output.
func runInspect(t *testing.T, db *harness.Database, args ...string) (code int, stdout, stderr string) {
	t.Helper()
	t.Setenv("DATABASE_URL", db.URL())
	var out, problems bytes.Buffer
	code = execute(t.Context(), append([]string{"inspect"}, args...), &out, &problems)
	return code, out.String(), problems.String()
}

func TestInspect(t *testing.T) {
	db := harness.Postgres(t).Database(t)
	db.Exec(t, `CREATE TABLE shop_outbox (id bigint GENERATED ALWAYS AS IDENTITY PRIMARY KEY, `+
		`event_id uuid NOT NULL UNIQUE DEFAULT gen_random_uuid(), aggregate_type text NOT NULL,
		aggregate_id text NOT NULL, kind text NOT NULL, body jsonb NOT NULL, sent_at timestamptz, created_at timestamptz NOT NULL DEFAULT now());
		INSERT INTO shop_outbox (aggregate_type, aggregate_id, kind, body) `+
		`SELECT 'Order', i, 'paid', jsonb_build_object('note', repeat(E'a long text with \x1b[31m in it, ', 40)) FROM generate_series(1, 5) i;
		CREATE TABLE mail_outbox (id bigint PRIMARY KEY, letter_type text, letter_id bigint)`)
	before := db.Text(t, "SELECT count(*) FROM pg_class")

	// The only publishable candidate is inspected automatically.
	code, stdout, stderr := runInspect(t, db)
	if code != cli.ExitOK || stderr != "" {
		t.Fatalf("exit code %d, stderr %s", code, stderr)
	}

	for _, want := range []string{
		"public.mail_outbox", "cannot be published: no payload column", "sent_at         published at",
		"5     sent_at=NULL", "OUTBOX_COLUMN_EVENT_TYPE=kind\n", "#RELAY_EXISTING_ROWS=skip\n",
	} {
		if !strings.Contains(stdout, want) {
			t.Errorf("missing %q:\n%s", want, stdout)
		}
	}

	if n := strings.Count(stdout, "\nvalue "); n != 3 {
		t.Errorf("%d records, want 3:\n%s", n, stdout)
	}

	for line := range strings.Lines(stdout) {
		statement := strings.HasSuffix(line, ";\n") // SQL is not wrapped
		if utf8.RuneCountInString(strings.TrimSuffix(line, "\n")) > printer.Screen && !statement || strings.Contains(line, "\x1b") {
			t.Errorf("this line does not fit into a terminal: %q", line)
		}
	}

	const settings = "OUTBOX_TABLE=public.shop_outbox\nOUTBOX_COLUMN_EVENT_TYPE=kind\nOUTBOX_COLUMN_PAYLOAD=body\nOUTBOX_COLUMN_PUBLISHED_AT=sent_at\n"
	code, stdout, stderr = runInspect(t, db, "--env")
	if code != cli.ExitOK || stdout != settings || !strings.Contains(stderr, "#ROUTER_TOPIC=") {
		t.Errorf("--env: exit code %d, stdout\n%s\nwant\n%s\nstderr\n%s", code, stdout, settings, stderr)
	}

	code, stdout, stderr = runInspect(t, db, "shop_outbox", "--json")
	var report struct {
		Table    string
		Settings []struct{ Name, Value string }
		Records  []struct{ Topic, Key string }
	}

	err := json.Unmarshal([]byte(stdout), &report)
	if err != nil || code != cli.ExitOK || report.Table != "public.shop_outbox" || len(report.Records) != 3 || report.Records[0].Key != "1" {
		t.Errorf("--json: exit code %d, error %v, stderr %s, report %+v", code, err, stderr, report)
	}

	// A table without events is refused in every form.
	for _, args := range [][]string{{"mail_outbox"}, {"mail_outbox", "--env"}} {
		code, stdout, stderr = runInspect(t, db, args...)
		if code != cli.ExitFailure || stdout != "" || !strings.Contains(stderr, "a row points to a row of another table (letter_type, letter_id)") {
			t.Errorf("%v: exit code %d, stdout %q, stderr %q", args, code, stdout, stderr)
		}
	}

	if after := db.Text(t, "SELECT count(*) FROM pg_class"); after != before {
		t.Errorf("inspect changed the number of relations from %s to %s", before, after)
	}
}

// The preview must not answer a question that --env leaves open, unless it says so.
func TestPreviewShowsTheRecordsOfEnv(t *testing.T) {
	db := harness.Postgres(t).Database(t)
	db.Exec(t, `CREATE TABLE like_debezium (id uuid PRIMARY KEY, aggregatetype text, aggregateid text, type text, payload jsonb, trace_parent text);
		INSERT INTO like_debezium VALUES (gen_random_uuid(), 'Order', '1', 'Paid', '{}', 'x');
		CREATE TABLE untyped (id bigserial PRIMARY KEY, payload jsonb, published_at timestamptz); INSERT INTO untyped (payload) VALUES ('{}')`)

	t.Setenv("ROUTER_SERVICE", "shop")
	for table, want := range map[string][]string{
		"like_debezium": {"topic    shop.order.paid\n", "headers  event_id="},
		"untyped":       {"This assumes ROUTER_TOPIC={service}.events.", "topic    shop.events\n"},
	} {
		_, stdout, stderr := runInspect(t, db, table)
		for _, text := range want {
			if !strings.Contains(stdout, text) || strings.Contains(stdout, "traceparent=x") {
				t.Errorf("%s: want %q, and no header that is only suggested:\n%s%s", table, text, stdout, stderr)
			}
		}
	}
}

func TestInspectOmitsAdviceThatWasFollowed(t *testing.T) {
	db := harness.Postgres(t).Database(t)
	db.Exec(t, `CREATE TABLE outbox (id bigserial PRIMARY KEY, topic text NOT NULL, payload jsonb NOT NULL,
			tenant_key text, reply_queue text, custom_props jsonb, kafka_partition int);
		INSERT INTO outbox (topic, payload) VALUES ('orders', '{}');
		CREATE FUNCTION wake() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN PERFORM pg_notify(NEW.topic, NULL); RETURN NULL; END';
		CREATE TRIGGER wake AFTER INSERT ON outbox FOR EACH ROW EXECUTE FUNCTION wake()`)

	report := func(t *testing.T) string {
		code, stdout, stderr := runInspect(t, db, "outbox")
		if code != cli.ExitOK {
			t.Fatalf("exit code %d, stderr %s", code, stderr)
		}
		return strings.Join(strings.Fields(stdout), " ")
	}
	before := report(t)
	_, file, _ := runInspect(t, db, "outbox", "--env")

	for _, c := range []struct {
		name, value, advice string
		remains             bool
	}{
		{"RELAY_AFTER_PUBLISH", "delete", "PROBLEMS", false},
		{"RELAY_AFTER_PUBLISH", "'DELETE'", "May the relay delete", false},
		{"RELAY_AFTER_PUBLISH", "keep", "set RELAY_AFTER_PUBLISH,", false},
		{"RELAY_AFTER_PUBLISH", "mark", "walrelay migrate mark", true},
		{"RELAY_AFTER_PUBLISH", "", "set RELAY_AFTER_PUBLISH,", true},
		{"RELAY_EXISTING_ROWS", "publish", "Publish the existing pending rows", false},
		{"OUTBOX_COLUMN_PARTITION_KEY", "tenant_key", "set OUTBOX_COLUMN_PARTITION_KEY", false},
		{"OUTBOX_COLUMN_PARTITION_KEY", "topic", "set OUTBOX_COLUMN_PARTITION_KEY=tenant_key", true},
		{"OUTBOX_COLUMN_PARTITION_KEY", "-", "records have no key", true},
		{"OUTBOX_COLUMN_TOPIC", "reply_queue", "set OUTBOX_COLUMN_TOPIC", false},
		{"OUTBOX_COLUMN_HEADERS", "custom_props", "set OUTBOX_COLUMN_HEADERS", false},
		{"ROUTER_PARTITION", "kafka_partition", "See ROUTER_PARTITION", false},
		{"POLLING_NOTIFY_CHANNEL", "orders", "Set POLLING_NOTIFY_CHANNEL", false},
	} {
		t.Run(c.name+"="+c.value, func(t *testing.T) {
			if !strings.Contains(before, c.advice) {
				t.Fatalf("without the setting, %q is missing: %s", c.advice, before)
			}

			t.Setenv(c.name, c.value)
			if after := report(t); strings.Contains(after, c.advice) != c.remains {
				t.Errorf("%q should remain: %t\n%s", c.advice, c.remains, after)
			}
			if _, got, _ := runInspect(t, db, "outbox", "--env"); got != file {
				t.Errorf("--env prints\n%s\nwant\n%s", got, file)
			}
		})
	}
}

// A relay that gets only the output of --env lacks the variables that have silenced the warnings.
func TestInspectNamesAnswersThatEnvOmits(t *testing.T) {
	db := harness.Postgres(t).Database(t)
	db.Exec(t, `CREATE TABLE outbox (id bigserial PRIMARY KEY, event_type text, stuff jsonb, wire text, customer text);
		INSERT INTO outbox (event_type, stuff, wire, customer) VALUES ('created', '{}', 'x', 'c')`)
	t.Setenv("OUTBOX_COLUMN_PARTITION_KEY", "customer")
	t.Setenv("OUTBOX_COLUMN_PAYLOAD", "wire")

	_, _, stderr := runInspect(t, db, "outbox", "--env")
	for _, want := range []string{"not included by --env", "OUTBOX_COLUMN_PARTITION_KEY=customer", "OUTBOX_COLUMN_PAYLOAD=wire"} {
		if !strings.Contains(stderr, want) {
			t.Errorf("%q is missing:\n%s", want, stderr)
		}
	}
}

// A worker that has caught up leaves only sent rows, and their status does not always say so.
func TestInspectCountsRowsByTheGivenSettings(t *testing.T) {
	db := harness.Postgres(t).Database(t)
	db.Exec(t, `CREATE TABLE numbered (id bigserial PRIMARY KEY, topic text NOT NULL, payload text, status smallint NOT NULL);
		INSERT INTO numbered (topic, payload, status) VALUES ('orders', '{}', 1);
		CREATE TABLE named (id bigserial PRIMARY KEY, topic text NOT NULL, payload text, status text NOT NULL);
		INSERT INTO named (topic, payload, status) VALUES ('orders', '{}', 'SENT');
		CREATE TABLE stamped (id bigserial PRIMARY KEY, topic text NOT NULL, payload text, enviado timestamptz);
		INSERT INTO stamped (topic, payload, enviado) VALUES ('orders', '{}', now())`)

	for _, c := range []struct{ table, given, want string }{
		{"numbered", "", "unknown"},
		{"numbered", "OUTBOX_PENDING=status=0 OUTBOX_PUBLISHED=status=1", "published"},
		{"numbered", "OUTBOX_PENDING=status=0 OUTBOX_PUBLISHED=status=2", "left alone"},
		{"numbered", "OUTBOX_PUBLISHED=status=1", "published"},
		{"numbered", "OUTBOX_PENDING=status=01", "open"},
		{"numbered", "OUTBOX_PENDING=status=1 RELAY_AFTER_PUBLISH=keep RELAY_MODE=wal", "left alone"},
		{"named", "", "published"},
		{"stamped", "OUTBOX_COLUMN_PUBLISHED_AT=enviado", "published"},
	} {
		t.Run(c.table+" "+c.given, func(t *testing.T) {
			for setting := range strings.FieldsSeq(c.given) {
				name, value, _ := strings.Cut(setting, "=")
				t.Setenv(name, value)
			}

			_, stdout, stderr := runInspect(t, db, c.table, "--json")
			var report struct {
				Rows     []struct{ Fate string }
				Problems []any
				Index    string
			}
			err := json.Unmarshal([]byte(stdout), &report)
			if err != nil || len(report.Rows) != 1 || report.Rows[0].Fate != c.want || len(report.Problems) > 0 || (c.want == "unknown" && report.Index != "") {
				t.Errorf("want a row that is %s, and no advice that rests on a guess; got %+v, %v %s", c.want, report, err, stderr)
			}
		})
	}
}

// A table that only has outbox in its name often has a short varchar such as value or message.
func TestInspectPrefersTheTableWithAUsualPayload(t *testing.T) {
	db := harness.Postgres(t).Database(t)
	db.Exec(t, `CREATE TABLE shop_outbox (id bigserial PRIMARY KEY, topic text NOT NULL, message jsonb, published_at timestamptz);
		CREATE TABLE outbox_errors (id bigserial PRIMARY KEY, message varchar(255))`)

	for _, payload := range []string{"", "message"} {
		t.Setenv("OUTBOX_COLUMN_PAYLOAD", payload)
		for _, args := range [][]string{nil, {"--env"}} {
			code, stdout, stderr := runInspect(t, db, args...)
			if code != cli.ExitOK || !strings.Contains(stdout, "OUTBOX_TABLE=public.shop_outbox\n") || strings.Contains(stdout, "For details") {
				t.Errorf("%v with the payload %q: exit code %d\n%s%s", args, payload, code, stdout, stderr)
			}
		}
	}

	db.Exec(t, "ALTER TABLE shop_outbox ALTER message TYPE varchar(255)")
	if code, _, stderr := runInspect(t, db, "--env"); code == cli.ExitOK || !strings.Contains(stderr, "2 tables look like an outbox") {
		t.Errorf("with two short payloads: exit code %d, %s", code, stderr)
	}
}

func TestInspectExplainsAGivenTimeOfAnotherType(t *testing.T) {
	db := harness.Postgres(t).Database(t)
	db.Exec(t, `CREATE TABLE outbox (id bigserial PRIMARY KEY, topic text NOT NULL, payload jsonb, published_at timestamptz, millis bigint);
		INSERT INTO outbox (topic, payload, millis) VALUES ('orders', '{}', 1)`)

	for _, given := range []string{"OUTBOX_COLUMN_CREATED_AT=millis", "OUTBOX_COLUMN_CREATED_AT=payload.time", "OUTBOX_COLUMN_PUBLISHED_AT=millis"} {
		t.Run(given, func(t *testing.T) {
			name, value, _ := strings.Cut(given, "=")
			t.Setenv(name, value)

			code, stdout, stderr := runInspect(t, db, "outbox", "--json")
			if code != cli.ExitOK || !strings.Contains(stdout, "must be timestamptz") || !strings.Contains(stdout, `"fate": "open"`) {
				t.Errorf("exit code %d\n%s%s", code, stdout, stderr)
			}
		})
	}
}

// The report has only the largest groups of rows, so a group for each lease would crowd out the pending rows.
func TestInspectCountsPendingRowsAmongManyLeases(t *testing.T) {
	db := harness.Postgres(t).Database(t)
	db.Exec(t, `CREATE TABLE outbox (id bigserial PRIMARY KEY, topic text NOT NULL, payload text, status text NOT NULL DEFAULT 'NEW', lease int);
		INSERT INTO outbox (topic, payload, status, lease) SELECT 'orders', '{}', 'SENT', i / 3 FROM generate_series(0, 89) i;
		INSERT INTO outbox (topic, payload, lease) VALUES ('orders', '{}', NULL), ('orders', '{}', 7)`)

	for given, want := range map[string]string{
		"OUTBOX_PUBLISHED=status=SENT,lease": "pending rows (2)",
		"OUTBOX_PENDING=status=NEW,lease":    "pending rows (1)",
		"OUTBOX_PENDING=status=NEW,lease=7":  "pending rows (1)",
	} {
		t.Run(given, func(t *testing.T) {
			name, value, _ := strings.Cut(given, "=")
			t.Setenv(name, value)

			if _, stdout, stderr := runInspect(t, db, "outbox", "--json"); !strings.Contains(stdout, want) {
				t.Errorf("missing %q:\n%.2000s%s", want, stdout, stderr)
			}
		})
	}
}
