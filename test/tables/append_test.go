package tables

import (
	"regexp"
	"slices"
	"strings"
	"testing"

	"walrelay/internal/localdev"
	"walrelay/outbox/identity"
	"walrelay/test/harness"
	"walrelay/test/integration/fixture"
)

// TestAppendFunctions checks the SQL functions of "walrelay migrate up --functions" on each
// supported table. They must write events that reach Kafka, unless their installation is refused
// because a column needs a default.
func TestAppendFunctions(t *testing.T) {
	dir, err := Folder()
	if err != nil {
		t.Fatal(err)
	}

	all, err := Read(dir)
	if err != nil {
		t.Fatal(err)
	}
	if len(all) == 0 {
		harness.Skip(t, "append functions on the outbox tables of libraries", "no tables in "+dir+"; set TABLES_DIR")
	}

	for _, table := range all {
		if table.Refused == "" {
			t.Run(table.Name, table.testAppend)
		}
	}
}

var installRefusal = regexp.MustCompile(`cannot install \S+_append .* column a default`)

func (table *Table) testAppend(t *testing.T) {
	t.Parallel()
	server := harness.Postgres(t)
	sample := server.Database(t)
	db := server.Database(t)
	sample.Exec(t, table.Schema)
	sample.Exec(t, table.Rows)
	settings, stderr, err := inspect(t, sample)
	if err != nil {
		t.Fatalf("inspect --env: %v\n%s", err, stderr)
	}

	db.Exec(t, table.Schema)
	broker := harness.FakeKafka(t, localdev.BrokerOptions{Partitions: 1})
	environ := slices.Concat(settings, table.User, []string{"DATABASE_URL=" + db.URL(), "KAFKA_BROKERS=" + broker.Addr(),
		"REPLICATION_SLOT=" + db.Name, "HTTP_ADDR=127.0.0.1:0", "LOG_FORMAT=json"})
	up := fixture.Command(t, environ, "migrate", "up", "--functions")
	if up.Code(t) != 0 {
		refusal := installRefusal.FindString(up.Log())
		if refusal == "" {
			t.Fatalf("migrate up --functions:\n%s", up.Log())
		}
		t.Log(refusal)
		return
	}

	function := func(suffix string) string {
		return db.Text(t, `SELECT DISTINCT format('%s.%I', pronamespace::regnamespace, proname) FROM pg_proc WHERE prosecdef AND proname LIKE '%`+suffix+`'`)
	}

	topic := "null"
	if db.Text(t, `SELECT bool_or(prosrc LIKE '%topic is required%') FROM pg_proc`) == "t" {
		topic = "'orders'"
	}

	relay := fixture.Command(t, environ, "run").Ready(t)
	ids := []string{
		db.Text(t, `SELECT `+function("_append")+`('order', '42', 'Created', '{"marker": 1}', topic => `+topic+`)`),
		db.Text(t, `SELECT `+function("_append_many")+`(json_build_array(json_build_object('aggregate_type', 'order', 'aggregate_id', '42',
			'event_type', 'Created', 'payload', '{"marker": 1}'::json, 'topic', `+topic+`)))`),
	}

	var got []string
	for _, r := range consume(t, broker.Addr(), len(ids)) {
		got = append(got, string(identity.Detect(r).Read(r).ID))
		if !strings.Contains(string(r.Value), "marker") {
			t.Errorf("value %q lacks the payload", r.Value)
		}
	}

	relay.Stop(t)
	if !slices.Equal(got, ids) {
		t.Errorf("published ids %q, want %q\n%s", got, ids, relay.Log())
	}
}
