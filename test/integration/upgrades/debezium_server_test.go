package upgrades

import (
	"cmp"
	"flag"
	"net/url"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kgo"

	"walrelay/internal/localdev/child"
	"walrelay/test/harness"
	"walrelay/test/integration/fixture"
)

// To renew the recording, unpack Maven's io.debezium:debezium-server-dist (782 MB), set JAVA_HOME to a JDK 25, and run
//
//	go test ./test/integration/upgrades -run DebeziumServer -record-server /path/to/debezium-server
var serverHome = flag.String("record-server", "", "rewrite testdata/server/*.records with the Debezium Server that is unpacked in this `directory`")

const (
	serverData = "testdata/server"
	serverRows = 4 // in rows.sql
)

// A relay with the imported settings publishes what Debezium Server 3.6.0.Final was recorded to publish.
func TestImportMatchesDebeziumServer(t *testing.T) {
	for _, name := range []string{"defaults.properties", "precedence.properties", "classes.properties", "variables.env"} {
		t.Run(name, func(t *testing.T) {
			path := filepath.Join(serverData, name)
			recording := strings.TrimSuffix(path, filepath.Ext(path)) + ".records"
			if *serverHome == "" {
				t.Parallel()
			} else if err := os.WriteFile(recording, []byte(newLibrary(t).record(t, path)), 0o644); err != nil {
				t.Fatal(err)
			}

			l := newLibrary(t)
			settings, report, err := runImport(t, l.db, path)
			if err != nil {
				t.Fatalf("import: %v\n%s", err, report)
			}

			relay := fixture.Command(t, localEnviron(settings, l.db, l.kafka, l.slot), "run").Ready(t)
			if got, want := l.publish(t, fixture.Limit), readText(t, recording); got != want {
				t.Errorf("walrelay:\n%sDebezium Server:\n%s", got, want)
			}
			relay.Stop(t)
		})
	}
}

// library is a database with the table of schema.sql, and the topic to which every configuration routes it.
type library struct {
	db          *harness.Database
	kafka       *harness.Cluster
	route, slot string
}

func newLibrary(t *testing.T) *library {
	t.Helper()
	l := &library{db: harness.Postgres(t).Database(t), kafka: harness.Kafka(t), route: harness.Name(t)}
	l.slot = l.route[max(0, len(l.route)-40):]
	l.db.Exec(t, readText(t, filepath.Join(serverData, "schema.sql")))
	if _, err := kadm.NewClient(l.kafka.Client(t)).CreateTopic(t.Context(), 5, 1, nil, "library."+l.route); err != nil {
		t.Fatal(err)
	}
	return l
}

// publish waits for a publisher to stream, inserts the rows, and describes their records.
func (l *library) publish(t *testing.T, startLimit time.Duration) string {
	t.Helper()
	l.db.Eventually(fixture.Within(t, startLimit), t, "1", `SELECT count(*) FROM pg_replication_slots JOIN pg_stat_replication ON pid = active_pid
		WHERE state = 'streaming' AND database = current_database()`)

	l.db.Exec(t, strings.ReplaceAll(readText(t, filepath.Join(serverData, "rows.sql")), "ROUTE", l.route))
	consumer := l.kafka.Consume(t, "library."+l.route)
	records, err := consumer.Until(fixture.Within(t, fixture.Limit), func(all []*kgo.Record) bool { return len(all) >= serverRows })
	if err != nil {
		t.Fatal(err)
	}

	var lines []string
	for _, r := range records {
		timestamp := "publish time"
		if time.Since(r.Timestamp) > time.Hour {
			timestamp = r.Timestamp.UTC().String()
		}
		lines = append(lines, strings.ReplaceAll(describe(r), l.route, "ROUTE")+", timestamp "+timestamp+"\n")
	}
	slices.Sort(lines)
	return strings.Join(lines, "")
}

var variableLine = regexp.MustCompile(`(?m)^[A-Z_]+=.*$`)

// record runs Debezium Server with a configuration, whose upper-case lines are its environment.
func (l *library) record(t *testing.T, path string) string {
	t.Helper()
	dir := t.TempDir()
	text := readText(t, path)
	if err := os.Mkdir(filepath.Join(dir, "config"), 0o755); err != nil {
		t.Fatal(err)
	}
	if err := os.WriteFile(filepath.Join(dir, "config", "application.properties"), []byte(variableLine.ReplaceAllString(text, "")), 0o644); err != nil {
		t.Fatal(err)
	}

	database, err := url.Parse(l.db.URL())
	if err != nil {
		t.Fatal(err)
	}

	password, _ := database.User.Password()
	args := []string{"-Xmx512m", "-XX:TieredStopAtLevel=1", "-XX:+UseSerialGC", "-Dquarkus.http.host=127.0.0.1", "-Dquarkus.http.port=0",
		"-Ddebezium.sink.kafka.producer.bootstrap.servers=" + l.kafka.Brokers()}

	for name, value := range map[string]string{
		"database.hostname": database.Hostname(), "database.port": database.Port(), "database.dbname": l.db.Name, "database.user": database.User.Username(),
		"database.password": cmp.Or(password, "unused"), "slot.name": l.slot, "offset.storage.file.filename": "offsets",
	} {
		args = append(args, "-Ddebezium.source."+name+"="+value)
	}

	classPath := filepath.Join(*serverHome, "*") + string(filepath.ListSeparator) + filepath.Join(*serverHome, "lib", "*")
	cmd := exec.Command(filepath.Join(os.Getenv("JAVA_HOME"), "bin", "java"), append(args, "-cp", classPath, "io.debezium.server.Main")...)
	log := new(fixture.Log)
	cmd.Dir = dir
	cmd.Env = append(variableLine.FindAllString(text, -1), "TZ=UTC")
	cmd.Stdout = log
	cmd.Stderr = log
	server, err := child.Start(cmd, nil, syscall.SIGKILL)
	if err != nil {
		t.Fatal(err)
	}
	defer func() {
		if err := server.Kill(); err != nil || t.Failed() {
			t.Errorf("Debezium Server: %v\n%s", err, log)
		}
	}()
	return l.publish(t, 3*fixture.Limit)
}

func readText(t *testing.T, path string) string {
	t.Helper()
	text, err := os.ReadFile(path)
	if err != nil {
		t.Fatal(err)
	}
	return string(text)
}
