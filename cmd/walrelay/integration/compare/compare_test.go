// Package compare runs "walrelay compare" against real servers.
package compare

import (
	"encoding/json"
	"net/url"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kfake"
	"github.com/twmb/franz-go/pkg/kgo"

	"walrelay/cmd/walrelay/internal/compare"
	"walrelay/migrations"
	"walrelay/test/integration/fixture"
)

func TestMain(m *testing.M) { os.Exit(fixture.Run(m)) }

// leftovers counts the PostgreSQL objects that compare creates.
const leftovers = `SELECT (SELECT count(*) FROM pg_class WHERE relname LIKE 'walrelay_compare%') + (SELECT count(*) ` +
	`FROM pg_proc WHERE proname LIKE 'walrelay_compare%')
	+ (SELECT count(*) FROM pg_publication WHERE pubname LIKE 'walrelay_compare%') + (SELECT count(*) ` +
	`FROM pg_replication_slots WHERE slot_name LIKE 'walrelay_compare%' AND database = current_database())
	+ (SELECT count(*) FROM pg_class WHERE relname = 'walrelay_migrations')`

func environ(f *fixture.Fixture) []string {
	return []string{"DATABASE_URL=" + f.DB.URL(), "KAFKA_BROKERS=" + f.Kafka.Brokers(), "HOME=" + os.TempDir()}
}

// Every mode times all events at every stage, ignores the user's outbox settings and cleans up.
func TestCompare(t *testing.T) {
	f := fixture.New(t, fixture.Bare())
	createStateTable(t, f)
	page := filepath.Join(t.TempDir(), "report.html")
	env := append(environ(f), "OUTBOX_TABLE=sales.events", "OUTBOX_COLUMN_ID=seq", "OUTBOX_COLUMN_PUBLISHED_AT=sent_at",
		"OUTBOX_PENDING=status=NEW", "OUTBOX_PUBLISHED=status=SENT",
		"ROUTER_FORMAT=debezium", "ROUTER_TOPIC_ALLOW=orders", "ROUTER_PARTITION=shard", "RELAY_AFTER_PUBLISH=delete", "RELAY_MODE=polling")

	b := fixture.Command(t, env, "compare", "--for", "2s", "--rate", "100", "--per-tx", "2", "--json", page+".json", "--html", page)
	if code := b.Code(t); code != 0 {
		t.Fatalf("exit code %d", code)
	}

	text, err := os.ReadFile(page + ".json")
	if err != nil {
		t.Fatal(err)
	}

	var r compare.Report
	if err := json.Unmarshal(text, &r); err != nil {
		t.Fatal(err)
	}
	if len(r.Modes) != 3 || len(r.Skipped) > 0 {
		t.Fatalf("modes %v, skipped %v", r.Modes, r.Skipped)
	}

	for _, m := range r.Modes {
		for _, s := range m.Spans {
			if s.N != int64(m.Events) || m.Events != 200 {
				t.Errorf("%s, %s: %d of %d events, want 200", m.Mode, s.Name, s.N, m.Events)
			}
		}
		if m.Cost.Updated < 0.99 || m.Cost.WAL <= 0 || m.Cost.Transactions < 0.5 {
			t.Errorf("%s costs %+v", m.Mode, m.Cost)
		}
	}

	if html, err := os.ReadFile(page); err != nil || !strings.Contains(string(html), "polling") {
		t.Errorf("the page: %v", err)
	}
	if n := f.DB.Text(t, "SELECT count(*) FROM walrelay_state"); n != "0" {
		t.Errorf("%s rows of state are left", n)
	}
	requireCleanup(t, f)
}

// createStateTable creates walrelay_state, as in a database that already has a relay.
func createStateTable(t *testing.T, f *fixture.Fixture) {
	t.Helper()
	all, err := migrations.All(migrations.Options{Table: f.Table, Columns: f.Config(t).Outbox.Columns, Publication: "unused"})
	if err != nil {
		t.Fatal(err)
	}

	for _, m := range all {
		if m.Name == "0004_state" {
			f.DB.Exec(t, m.SQL)
		}
	}
}

// An interrupted run cleans up.
func TestInterrupted(t *testing.T) {
	f := fixture.New(t, fixture.Bare())
	b := fixture.Command(t, environ(f), "compare", "--for", "1m")
	f.DB.Eventually(fixture.Within(t, fixture.Limit), t,
		"1", "SELECT count(*) FROM pg_replication_slots WHERE slot_name LIKE 'walrelay_compare%' AND database = current_database() AND active")
	b.Terminate(t)
	if code := b.Code(t); code != 1 || !strings.Contains(b.Log(), "interrupted") {
		t.Errorf("exit code %d:\n%s", code, b.Log())
	}
	requireCleanup(t, f)
}

// An unavailable mode is skipped, and a missing CREATE privilege is reported with its GRANT.
func TestMissingPrivileges(t *testing.T) {
	f := fixture.New(t, fixture.Bare())
	role := f.Slot + "_compare"
	f.DB.Exec(t, "CREATE ROLE "+role+" LOGIN")
	defer func() { f.DB.Exec(t, "DROP OWNED BY "+role+"; DROP ROLE "+role) }()

	f.DB.Exec(t, "REVOKE CREATE ON SCHEMA public FROM PUBLIC") // the default since PostgreSQL 15
	u, err := url.Parse(f.DB.URL())
	if err != nil {
		t.Fatal(err)
	}

	u.User = url.User(role)
	env := append(environ(f), "DATABASE_URL="+u.String())
	b := fixture.Command(t, env, "compare", "--for", "1s")
	if code := b.Code(t); code != 1 || !strings.Contains(b.Log(), `GRANT CREATE ON SCHEMA "public" TO "`+role+`"`) {
		t.Errorf("exit code %d:\n%s", code, b.Log())
	}

	f.DB.Exec(t, "GRANT CREATE ON SCHEMA public TO "+role)
	b = fixture.Command(t, env, "compare", "--for", "1s", "--modes", "wal,polling")
	if code := b.Code(t); code != 0 || !strings.Contains(b.Log(), "wal was skipped: the DATABASE_URL role lacks the REPLICATION attribute") {
		t.Errorf("exit code %d:\n%s", code, b.Log())
	}

	f.DB.Exec(t, "ALTER ROLE "+role+" REPLICATION; GRANT CREATE ON DATABASE "+f.DB.Name+" TO "+role)
	b = fixture.Command(t, env, "compare", "--for", "1s", "--modes", "wal")
	if code := b.Code(t); code != 0 {
		t.Errorf("with the printed grants, exit code %d:\n%s", code, b.Log())
	}
	requireCleanup(t, f)
}

// requireCleanup fails the test if any object remains. Topic deletion is asynchronous.
func requireCleanup(t *testing.T, f *fixture.Fixture) {
	t.Helper()
	if n := f.DB.Text(t, leftovers); n != "0" {
		t.Errorf("%s objects are left in PostgreSQL", n)
	}

	client, err := kgo.NewClient(kgo.SeedBrokers(strings.Split(f.Kafka.Brokers(), ",")...))
	if err != nil {
		t.Fatal(err)
	}
	defer client.Close()

	limit := time.After(fixture.Limit)
	for {
		topics, err := kadm.NewClient(client).ListTopics(t.Context())
		if err != nil {
			t.Fatal(err)
		}

		left := 0
		for _, name := range topics.Names() {
			if strings.HasPrefix(name, "walrelay.compare.") {
				left++
			}
		}
		if left == 0 {
			return
		}

		select {
		case <-limit:
			t.Fatalf("%d topics are left", left)
		case <-time.After(20 * time.Millisecond):
		}
	}
}

// One run reports all missing privileges and ACLs, each on a line that can be pasted.
func TestPreflightListsEverything(t *testing.T) {
	kafka, err := kfake.NewCluster(kfake.NumBrokers(1), kfake.EnableSASL(), kfake.EnableACLs(), kfake.User("PLAIN", "relay", "secret"))
	if err != nil {
		t.Fatal(err)
	}
	defer kafka.Close()

	f := fixture.New(t, fixture.Bare())
	role := f.Slot + "_preflight"
	f.DB.Exec(t, "CREATE ROLE "+role+" LOGIN; REVOKE CREATE ON SCHEMA public FROM PUBLIC")
	defer func() { f.DB.Exec(t, "DROP ROLE "+role) }()

	u, err := url.Parse(f.DB.URL())
	if err != nil {
		t.Fatal(err)
	}

	u.User = url.User(role)
	broker := kafka.ListenAddrs()[0]
	b := fixture.Command(t, append(environ(f), "DATABASE_URL="+u.String(), "KAFKA_BROKERS=SASL_PLAINTEXT://"+broker, "RELAY_DELIVERY=exactly-once",
		"KAFKA_SASL_MECHANISM=PLAIN", "KAFKA_SASL_USERNAME=relay", "KAFKA_SASL_PASSWORD=secret"), "compare")
	if code := b.Code(t); code != 1 || strings.Contains(b.Log(), "baseline") {
		t.Errorf("exit code %d:\n%s", code, b.Log())
	}

	allow := "kafka-acls.sh --bootstrap-server " + broker + " --add --allow-principal User:relay "
	for _, want := range []string{
		`GRANT CREATE ON SCHEMA "public" TO "` + role + `";`,
		`GRANT CREATE ON DATABASE "` + f.DB.Name + `" TO "` + role + `";`,
		`ALTER ROLE "` + role + `" REPLICATION;`,
		allow + "--resource-pattern-type prefixed --topic walrelay.compare. " +
			"--operation Create --operation Write --operation Read --operation Describe --operation Delete",
		allow + "--topic walrelay.checkpoints --operation Create --operation Write --operation Read --operation Describe",
		allow + "--resource-pattern-type prefixed --transactional-id walrelay --operation Write --operation Describe",
	} {
		if !strings.Contains(b.Log(), want+"\n") {
			t.Errorf("the output lacks %s:\n%s", want, b.Log())
		}
	}

	// The guide grants that ACL on the topics, and runs the command as a superuser.
	page, err := os.ReadFile("../../../../docs/guide/production.md")
	if err != nil {
		t.Fatal(err)
	}

	acl := regexp.MustCompile(`--resource-pattern-type prefixed --topic .*`).FindString(b.Log())
	fixture.Contains(t, strings.ReplaceAll(string(page), "\\\n  ", ""), acl+"\nDATABASE_URL=$ADMIN walrelay compare\n")
}
