//go:build unix

package docs

import (
	"context"
	"encoding/json"
	"fmt"
	"math/rand/v2"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
	"time"

	"walrelay/test/harness"
	"walrelay/test/integration/fixture"
)

// guidePages lists the pages in the order in which the test follows them.
var guidePages = []string{
	"docs/guide/first-event.md", "docs/guide/writing-events.md", "docs/guide/consuming-events.md", "docs/operate/monitoring.md",
	"docs/operate/runbook.md", "docs/guide/production.md", "docs/guide/removal.md",
}

// element matches the parts of a page that the test acts on:
//   - An sh block is run, and must succeed. Exported variables carry over. If the block ends in
//     "walrelay run", it runs until the test stops it. Commands that must not run are tagged shell.
//   - A text block is the output of the preceding sh block.
//   - An ini block is the environment file for production.
//   - A comment such as <!-- test: stop --> stands for what the reader does besides, or causes an incident; see direct.
var element = regexp.MustCompile("(?ms)^```(sh|text|ini)\n(.*?)^```$|^<!-- test: (\\S+) -->$")

// TestGuide runs the commands of the guide, and compares their output with the pages.
// With -update, it replaces the output that differs.
func TestGuide(t *testing.T) {
	if testing.Short() {
		t.Skip("needs servers: not with -short")
	}
	if _, err := exec.LookPath("psql"); err != nil {
		harness.Skip(t, "the commands of the guide", "psql is not on the PATH")
	}

	r := newReader(t)
	for _, page := range guidePages {
		r.follow(page)
	}
}

const anyPort = "127.0.0.1:0"

// reader is a user who follows the guide.
type reader struct {
	t       *testing.T
	shop    *harness.Database
	seed    *harness.Proxy // KAFKA_BROKERS
	folder  string
	environ []string

	toTest, toPage *strings.Replacer // translate addresses and topics

	relay     *fixture.Binary // nil while stopped
	httpAddr  string
	kafkaDown bool

	directive string // applies to the next block
	commands  string // the last sh block
	output    string // its output
}

func newReader(t *testing.T) *reader {
	server := harness.Postgres(t, harness.Setting("max_slot_wal_keep_size", "20GB"))
	admin := &harness.Database{Server: server, Name: "postgres"}
	admin.Exec(t, "CREATE DATABASE shop")
	conn := admin.Connect(t)
	t.Cleanup(func() {
		for _, sql := range []string{"DROP DATABASE shop WITH (FORCE)", "DROP ROLE IF EXISTS walrelay, shop_service"} {
			if _, err := conn.Exec(context.WithoutCancel(t.Context()), sql); err != nil {
				t.Errorf("%s: %v", sql, err)
			}
		}
	})

	r := &reader{t: t, shop: &harness.Database{Server: server, Name: "shop"}, seed: harness.NewProxy(t), folder: t.TempDir(), httpAddr: anyPort}
	broker, _, _ := strings.Cut(harness.Kafka(t).Brokers(), ",")
	r.seed.To(broker)

	// Other tests share the broker. The service's name is as long as "shop", so that lines wrap as they would for a user.
	service := fmt.Sprintf("z%c%c%c", 'g'+rand.IntN(20), 'g'+rand.IntN(20), 'g'+rand.IntN(20))
	r.toTest = strings.NewReplacer("localhost:5432", hostPort(t, server), "localhost:9092", r.seed.Addr(), "shop.order", service+".order",
		"ROUTER_SERVICE=shop", "ROUTER_SERVICE="+service)
	r.toPage = strings.NewReplacer(hostPort(t, server), "localhost:5432", r.seed.Addr(), "localhost:9092", broker, "localhost:9092",
		service+".", "shop.")
	r.environ = []string{"PATH=" + programs(t) + ":" + os.Getenv("PATH")}
	r.write("variables", "")
	return r
}

func (r *reader) write(name, content string) string {
	path := filepath.Join(r.folder, name)
	if err := os.WriteFile(path, []byte(content), 0o600); err != nil {
		r.t.Fatal(err)
	}
	return path
}

func (r *reader) follow(page string) {
	text := read(r.t, page)
	var updated strings.Builder
	copied := 0
	for _, at := range element.FindAllStringSubmatchIndex(text, -1) {
		where := fmt.Sprintf("%s:%d", page, 1+strings.Count(text[:at[0]], "\n"))
		if at[6] >= 0 {
			r.direct(where, text[at[6]:at[7]])
			continue
		}

		switch kind, block := text[at[2]:at[3]], text[at[4]:at[5]]; {
		case kind == "sh":
			r.execute(where, block)
			r.output = onCurrentVersion(r.output)
		case kind == "ini":
			r.checkProductionSettings(where, block)
		case r.shows(where, block):
		case *update:
			updated.WriteString(text[copied:at[4]] + strings.Trim(r.output, "\n") + "\n")
			copied = at[5]
		default:
			r.t.Errorf("%s shows other output than the program prints. If that is intended, run make manual.\npage:\n%s\nprogram:\n%s", where, block, r.output)
		}
		r.directive = ""
	}
	if copied > 0 {
		rewrite(r.t, page, updated.String()+text[copied:])
	}
}

// shows reports whether the block is the output of the last commands. On an overloaded machine the status
// can report a passing delay, so that command gets several attempts.
func (r *reader) shows(where, block string) bool {
	for attempt := 1; !showsOutput(block, r.output, r.directive == "excerpt"); attempt++ {
		if *update || r.commands != "walrelay status\n" || attempt == 5 {
			return false
		}
		r.execute(where, r.commands)
	}
	return true
}

func (r *reader) direct(where, directive string) {
	switch directive {
	case "excerpt", "fails": // the next text block is compared as an excerpt; the next sh block must fail
		r.directive = directive
	case "stop":
		r.stop()
	case "kafka-down":
		// The broker is shared, so it cannot be stopped. A relay that cannot reach its seed broker knows no other.
		r.stop()
		r.seed.Refuse()
		r.kafkaDown = true
		r.start("")
		r.shop.Exec(r.t, `INSERT INTO outbox (aggregate_type, aggregate_id, event_type, payload)
			SELECT 'Order', n, 'OrderCreated', '{"total": 9.90}' FROM generate_series(100, 124) n`)
	case "kafka-up":
		r.seed.Resume()
		r.kafkaDown = false
		r.awaitStatus()
	case "too-large":
		r.shop.Exec(r.t, `INSERT INTO outbox (event_id, aggregate_type, aggregate_id, event_type, payload) VALUES
			('0190b5f0-3c1e-7a52-8f7e-2b1d6c9a4e11', 'Order', '43', 'OrderInvoiced', jsonb_build_object('pdf', repeat('x', 2000000))),
			('0190b5f0-3c1f-7d08-9a41-6e0c5b7f2d93', 'Order', '43', 'OrderPaid', '{"total": 9.90}')`)
	case "lost":
		// The relay does not send a row that has a published_at, so Kafka seems to have lost the record.
		r.shop.Exec(r.t, `INSERT INTO outbox (event_id, aggregate_type, aggregate_id, event_type, payload, published_at)
			VALUES ('0190b5f4-71a2-7c3d-b6e8-94f0a1d25c07', 'Order', '44', 'OrderCreated', '{"total": 9.90}', now())`)
	case "removed":
		left := r.shop.Text(r.t, `SELECT string_agg(name, ' ') FROM (SELECT slot_name::text FROM pg_replication_slots WHERE database = 'shop'
			UNION ALL SELECT pubname FROM pg_publication UNION ALL SELECT rolname FROM pg_roles WHERE rolname = 'walrelay'
			UNION ALL SELECT proname FROM pg_proc WHERE proname ~ '^(outbox|walrelay)'
			UNION ALL SELECT relname FROM pg_class WHERE relname ~ '^(outbox|walrelay)') objects (name)`)
		if left != "" {
			r.t.Errorf("%s: these objects remain: %s", where, left)
		}
	default:
		r.t.Fatalf("%s: unknown directive %q", where, directive)
	}
}

// execute runs an sh block once the relay has done all that it can.
func (r *reader) execute(where, block string) {
	r.commands = block
	block = r.toTest.Replace(block)
	if commands, runs := strings.CutSuffix(block, running); runs {
		r.start(commands)
		r.awaitStatus()
		r.output = r.asOnPage(r.relay.Log())
		return
	}
	if r.relay != nil && !r.kafkaDown {
		r.shop.Eventually(fixture.Within(r.t, fixture.Limit), r.t, "0", "SELECT count(*) FROM outbox WHERE published_at IS NULL")
	}
	if strings.Contains(block, "walrelay status") {
		r.awaitStatus()
	}

	output, err := r.shell(block + "export -p > variables\n")
	if (err != nil) != (r.directive == "fails") {
		r.t.Fatalf("%s: the result is %v:\n%s%s", where, err, block, output)
	}
	r.output = r.asOnPage(output)
}

func (r *reader) shell(commands string) (string, error) {
	prologue := "set -e\n. ./variables\nexport HTTP_ADDR=" + r.httpAddr + "\n"
	return runScript(r.t, r.folder, prologue+commands, r.environ...)
}

var auditProgress = regexp.MustCompile(`(?m)^\d+ rows read\n`)

// asOnPage translates output to the guide's addresses. It removes the progress lines of the audit, as a terminal would.
func (r *reader) asOnPage(output string) string {
	output = auditProgress.ReplaceAllString(output, "")
	return strings.ReplaceAll(r.toPage.Replace(output), r.httpAddr, "127.0.0.1:8080")
}

var listenAddr = regexp.MustCompile(` http=(127\.0\.0\.1:\d+)`)

// start runs the commands and then the relay.
func (r *reader) start(commands string) {
	script := "set -e\ncd \"$0\"\n. ./variables\nexport HTTP_ADDR=127.0.0.1:0\n" + commands + "exec " + running
	r.relay = fixture.Program(r.t, "/bin/sh", r.environ, "-c", script, r.folder)
	fixture.Await(r.t, "the relay to log its address", func() bool {
		found := listenAddr.FindStringSubmatch(r.relay.Log())
		if found != nil {
			r.httpAddr = found[1]
		}
		return found != nil || !r.relay.Running()
	})
}

func (r *reader) stop() {
	r.relay.Stop(r.t)
	r.relay = nil
	r.httpAddr = anyPort
	r.shop.Eventually(fixture.Within(r.t, fixture.Limit), r.t, "0", "SELECT count(*) FROM pg_replication_slots WHERE database = 'shop' AND active")
}

// awaitStatus waits until the relay's status is stable, and based on a new sample of the database.
func (r *reader) awaitStatus() {
	since := time.Now()
	fixture.Await(r.t, "the relay's status to settle", func() bool {
		if !r.relay.Running() {
			r.t.Fatalf("the relay has exited:\n%s", r.relay.Log())
		}

		var status struct {
			Ready    bool
			Phase    string
			Pending  int
			InFlight int       `json:"in_flight"`
			SlotLag  float64   `json:"slot_lag_seconds"`
			Counted  time.Time `json:"counted_at"`
		}

		response, err := http.Get("http://" + r.httpAddr + "/status.json")
		if err != nil {
			return false
		}
		defer response.Body.Close()
		if json.NewDecoder(response.Body).Decode(&status) != nil || status.Counted.Before(since) {
			return false
		}
		if r.kafkaDown {
			return !status.Ready && status.Phase == "streaming" && status.Pending > 0 && status.InFlight > 0
		}

		// The comparison ignores the slot's lag, but a page should not show the remains of an outage.
		return status.Ready && status.Phase == "streaming" && status.Pending == 0 && (!*update || status.SlotLag < 1)
	})
}

// checkProductionSettings validates the production environment file, and runs doctor with it. The
// shared broker has no TLS and no replicas, so doctor gets the test's settings for Kafka.
func (r *reader) checkProductionSettings(where, settings string) {
	ca := r.write("ca.pem", r.shop.Text(r.t, "SELECT pg_read_file('server.crt')"))
	r.write("production.env", strings.NewReplacer("db.example.com:5432", hostPort(r.t, r.shop.Server), "DATABASE_PASSWORD", "secret",
		"/etc/walrelay/postgres-ca.pem", ca, "/etc/walrelay/kafka-ca.pem", ca, ":8080", ":0").Replace(r.toTest.Replace(settings)))

	output, err := r.shell(`set -a; . ./production.env
walrelay config --check
walrelay migrate role | psql "$ADMIN" -q -v ON_ERROR_STOP=1
unset KAFKA_TLS KAFKA_TLS_CA_FILE KAFKA_SASL_MECHANISM KAFKA_SASL_USERNAME KAFKA_SASL_PASSWORD KAFKA_TOPIC_REPLICATION_FACTOR KAFKA_TOPIC_CONFIG
KAFKA_BROKERS=` + r.seed.Addr() + " walrelay doctor\n")

	for _, item := range regexp.MustCompile(`(?m)^todo +(.{11})`).FindAllStringSubmatch(output, -1) {
		if check := strings.TrimSpace(item[1]); check != "kafka tls" && check != "replication" {
			r.t.Errorf("%s leaves the checklist item %q open:\n%s", where, check, output)
		}
	}
	if err != nil {
		r.t.Errorf("%s: %v\n%s", where, err, output)
	}
}
