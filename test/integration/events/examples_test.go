// The files examples_*_test.go run each producer and consumer in examples/ with a relay, and check that every
// event takes effect once despite crashes and duplicates.

package events

import (
	"flag"
	"fmt"
	"net/url"
	"os"
	"os/exec"
	"strings"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"walrelay/config"
	"walrelay/migrations"
	"walrelay/test/harness"
	"walrelay/test/integration/fixture"
)

// gzipped replaces franz-go's default codec, snappy, which KafkaJS cannot read.
var gzipped = kgo.ProducerBatchCompression(kgo.GzipCompression())

var kills = flag.Int("kills", 1, "how often each consumer is killed")

func TestExamples(t *testing.T) {
	harness.Only(t, harness.Examples)
	if testing.Short() {
		t.Skip("needs servers: not with -short")
	}

	t.Run("go", func(t *testing.T) {
		folder := t.TempDir()
		if out, err := exec.CommandContext(t.Context(), "go", "build", "-o", folder, "walrelay/examples/go/...").CombinedOutput(); err != nil {
			t.Fatalf("%v\n%s", err, out)
		}
		runExample(t, language{name: "go", drivers: "pgx, franz-go", service: []string{"./service"}, consumer: []string{"./consumer"}}, folder)
		t.Run("embedded", func(t *testing.T) { testEmbedded(t, folder+"/embedded") })
	})

	for _, l := range languages {
		t.Run(l.name, func(t *testing.T) { runExample(t, l, l.prepare(t)) })
	}
}

// testEnv is the database, topic and environment of an example.
type testEnv struct {
	*fixture.Fixture
	topic   string
	environ []string
}

func newEnv(t *testing.T) *testEnv {
	t.Helper()
	kafka := harness.Kafka(t)
	env := &testEnv{topic: kafka.Topic(t, 1)}
	env.Fixture = fixture.New(t, fixture.To(kafka), fixture.Set("ROUTER_TOPIC", env.topic))
	cfg := env.Config(t)
	o := migrations.Options{Table: env.Table, Columns: cfg.Outbox.Columns, Publication: cfg.Replication.Publication, Functions: true}
	if _, err := migrations.Up(t.Context(), env.DB.Connect(t), o); err != nil {
		t.Fatal(err)
	}

	schema, err := os.ReadFile("../../../examples/schema.sql")
	if err != nil {
		t.Fatal(err)
	}
	env.DB.Exec(t, string(schema))
	cfg.Database.URL = env.DB.URL() // with sslmode=require, node-postgres would reject the self-signed certificate
	env.environ = environ(t, cfg, env.topic)
	return env
}

// environ returns the examples' environment, with the database address in each driver's format.
func environ(t *testing.T, cfg config.Config, topic string) []string {
	t.Helper()
	u, err := url.Parse(cfg.Database.URL)
	if err != nil {
		t.Fatal(err)
	}

	user := u.User.Username()
	database := strings.TrimPrefix(u.Path, "/")
	password, _ := u.User.Password()
	return []string{
		"HOME=" + os.Getenv("HOME"), "DATABASE_URL=" + cfg.Database.URL, "KAFKA_BROKERS=" + strings.Join(cfg.Kafka.Brokers, ","), "TOPIC=" + topic,
		fmt.Sprintf("JDBC_URL=jdbc:postgresql://%s/%s?user=%s&password=%s", u.Host, database, url.QueryEscape(user), url.QueryEscape(password)),
		fmt.Sprintf("NPGSQL=Host=%s;Port=%s;Database=%s;Username=%s;Password=%s", u.Hostname(), u.Port(), database, user, password),
		fmt.Sprintf("PDO_DSN=pgsql:host=%s;port=%s;dbname=%s;user=%s;password=%s", u.Hostname(), u.Port(), database, user, password),
	}
}

func runExample(t *testing.T, l language, folder string) {
	t.Run("in the guide's database", func(t *testing.T) { testServiceWithGuide(t, l, folder) })
	env := newEnv(t)
	env.Relay(t).Ready(t)
	start := func(args []string) *fixture.Binary {
		return fixture.Program(t, "/bin/sh", env.environ, l.command(folder, args)...)
	}

	for _, order := range []string{"first", `it's "7"`} {
		if s := start(append(l.service[:len(l.service):len(l.service)], order, "9.90")); s.Code(t) != 0 {
			t.Fatalf("the service has failed:\n%s", s.Log())
		}
	}

	// A duplicate order fails and must not leave an event.
	if s := start(append(l.service[:len(l.service):len(l.service)], "first", "1")); s.Code(t) == 0 {
		t.Error("an order was placed twice")
	}
	if got := env.DB.Text(t, `SELECT count(*) || ' ' || (SELECT count(*) FROM orders) FROM outbox`); got != "2 2" {
		t.Fatalf("events and orders: %s", got)
	}
	if l.probe != nil && exec.CommandContext(t.Context(), l.probe[0], l.probe[1:]...).Run() != nil {
		harness.Optional("the consumer of the example in "+l.name, "it needs "+l.client)
		return
	}

	orders := 200 * *kills // so that there is work left when a consumer is killed
	// The order "bad" cannot be invoiced, which blocks the next event of its key.
	env.DB.Exec(t, `SELECT outbox_append('Order', 'bad', 'OrderCreated', '{"id": "bad", "total": "a lot"}')`)
	env.DB.Exec(t, `SELECT outbox_append('Order', 'bad', 'OrderCreated', '{"id": "blocked", "total": "1"}')`)
	env.DB.Exec(t, fmt.Sprintf(`SELECT outbox_append_many(json_agg(json_build_object('aggregate_type', 'Order', 'aggregate_id', n::text,
		'event_type', 'OrderCreated', 'payload', json_build_object('id', n::text, 'total', '1')))) FROM generate_series(1, %d) n`, orders))
	env.Settled(t)

	const invoices = `SELECT count(*) FROM invoices`
	killed := 0
	for ; killed < *kills && env.DB.Text(t, invoices) != fmt.Sprint(orders+2); killed++ {
		consumer := start(l.consumer)
		seen := env.DB.Text(t, invoices)
		fixture.Await(t, "an invoice", func() bool { return env.DB.Text(t, invoices) != seen })
		time.Sleep(time.Duration(killed%10*20) * time.Millisecond) // vary the point of the crash
		consumer.Kill(t)
		// After the last kill, let the dead group member expire by its session timeout.
		if killed < *kills-1 {
			env.removeMembers(t, "billing-"+l.name)
		}
	}

	// Duplicate every record, as after a relay crash, and add one order.
	copies := copyAll(t, env, orders+4)
	env.DB.Exec(t, `SELECT outbox_append('Order', 'last', 'OrderCreated', '{"id": "last", "total": "1"}')`)
	consumer := start(l.consumer)

	// One limit is for the consumer's start, at which Java compiles it, and for the expiry of the killed one. It then
	// handles each event twice, each time in a separate transaction.
	timeout := 2*fixture.Limit + time.Duration(orders)*20*time.Millisecond
	env.DB.Eventually(fixture.Within(t, timeout), t, "1", `SELECT count(*) FROM invoices WHERE order_id = 'last'`)
	if got, want := env.DB.Text(t, `SELECT count(*) || ' ' || count(DISTINCT order_id) FROM invoices`), fmt.Sprintf("%d %[1]d", orders+3); got != want {
		t.Errorf("invoices and their orders: %s, want %s", got, want)
	}
	if got := env.DB.Text(t, `SELECT string_agg(convert_from(payload, 'UTF8')::json->>'id', ' ' ORDER BY id) FROM inbox_dead_letter`); got != "bad blocked" {
		t.Errorf("dead letters: %s", got)
	}

	t.Logf("%-10s %-24s events %d, effects %s, killed %d times, duplicates skipped %d, dead letters 2",
		l.name, l.drivers, orders+5, env.DB.Text(t, invoices), killed, copies)
	consumer.Kill(t)
	t.Run("unusual records", func(t *testing.T) { testUnusualRecords(t, l, folder) })
	t.Run("incident", func(t *testing.T) { testIncident(t, l, folder) })
}

// removeMembers empties a consumer group without waiting for the session timeout.
func (env *testEnv) removeMembers(t *testing.T, group string) {
	t.Helper()
	client := env.Kafka.Client(t)
	groups, err := kadm.NewClient(client).DescribeGroups(t.Context(), group)
	if err != nil {
		t.Fatal(err)
	}

	leave := kmsg.NewPtrLeaveGroupRequest()
	leave.Group = group
	for _, m := range groups[group].Members {
		member := kmsg.NewLeaveGroupRequestMember()
		member.MemberID = m.MemberID
		leave.Members = append(leave.Members, member)
	}

	if _, err := leave.RequestWith(t.Context(), client); err != nil {
		t.Fatal(err)
	}
}

// copyAll writes every record of the topic once more.
func copyAll(t *testing.T, env *testEnv, n int) int {
	t.Helper()
	records, err := env.Kafka.Consume(t, env.topic).Events(fixture.Within(t, fixture.Limit), n)
	if err != nil {
		t.Fatal(err)
	}

	client := env.Kafka.Client(t, gzipped)
	for _, r := range records {
		client.Produce(t.Context(), &kgo.Record{Topic: r.Topic, Key: r.Key, Value: r.Value, Headers: r.Headers}, nil)
	}
	if err := client.Flush(t.Context()); err != nil {
		t.Fatal(err)
	}
	return len(records)
}
