package upgrades

import (
	"context"
	"fmt"
	"maps"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"testing"

	"github.com/twmb/franz-go/pkg/kgo"

	"walrelay/internal/plain"
	"walrelay/test/debezium"
	"walrelay/test/harness"
	"walrelay/test/integration/fixture"
)

const (
	// envConnectors names a directory of further configurations, which the importer may refuse.
	// Their tables are created by its schema.sql, or else derived from each configuration.
	envConnectors = "WALRELAY_CONNECTORS"
	ownConnectors = "testdata/connectors"
	workerFile    = "testdata/worker.properties"
	partitions    = "5"
)

// Debezium and a relay with the imported settings publish the same rows to the same topics.
func TestImportMatchesDebezium(t *testing.T) {
	kafka, worker := startWorker(t, readConfiguration(t, workerFile))
	for _, dir := range []string{ownConnectors, os.Getenv(envConnectors)} {
		if dir == "" {
			continue
		}

		files, err := os.ReadDir(dir)
		if err != nil {
			t.Fatal(err)
		}

		for _, file := range files {
			if slices.Contains([]string{".json", ".properties", ".yaml", ".yml"}, filepath.Ext(file.Name())) {
				t.Run(file.Name(), func(t *testing.T) {
					t.Parallel()
					compareImport(t, kafka, worker, filepath.Join(dir, file.Name()))
				})
			}
		}
	}
}

var refusal = regexp.MustCompile(`(?m)^# +(unsupported|Problem:) .*`)

func compareImport(t *testing.T, kafka *harness.Cluster, worker *debezium.Worker, path string) {
	config := readConfiguration(t, path)
	db := harness.Postgres(t).Database(t)
	name := harness.Name(t)
	db.Exec(t, config.schema(t, filepath.Dir(path)))
	settings, report, err := runImport(t, db, path)
	if err != nil {
		reasons := refusal.FindAllString(report, -1)
		if len(reasons) == 0 || filepath.Dir(path) == ownConnectors {
			t.Fatalf("import: %v\n%s", err, report)
		}
		t.Logf("refused:\n%s", strings.Join(reasons, "\n"))
		return
	}

	relay := startBoth(t, kafka, worker, db, name, config, settings)
	rows := config.insertRows(t, db, name)
	consumer := kafka.ConsumeMatching(t, name, "^"+regexp.QuoteMeta(settings["ROUTER_TOPIC"])+"$")
	_, err = consumer.Until(fixture.Within(t, fixture.Limit), func(all []*kgo.Record) bool { return len(all) >= 2*rows })
	relay.Stop(t)
	got, want := byPublisher(consumer.Records())
	if err != nil || len(got) != rows || len(want) != rows {
		t.Fatalf("%d rows gave %d records from walrelay and %d from Debezium: %v", rows, len(got), len(want), err)
	}

	for i := range want {
		if got[i] != want[i] {
			t.Errorf("records differ:\nwalrelay: %s\nDebezium: %s", got[i], want[i])
		}
	}
	t.Logf("compared %d records", rows)
}

// startBoth starts a connector and a relay with its imported settings, and waits until both stream.
func startBoth(
	t *testing.T, kafka *harness.Cluster, worker *debezium.Worker, db *harness.Database, name string, config configuration, settings map[string]string,
) *fixture.Binary {
	t.Helper()
	slot := name[max(0, len(name)-40):]
	if err := worker.Put(t.Context(), name, config.local(t, db, slot)); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		if err := worker.Delete(context.WithoutCancel(t.Context()), name); err != nil {
			t.Error(err)
		}
	})

	relay := fixture.Command(t, localEnviron(settings, db, kafka, slot), "run").Ready(t)
	db.Eventually(fixture.Within(t, fixture.Limit), t, "1",
		"SELECT count(*) FROM pg_replication_slots JOIN pg_stat_replication ON pid = active_pid WHERE state = 'streaming' AND slot_name = '"+slot+"'")
	return relay
}

// byPublisher returns the sorted descriptions of walrelay's records and of Debezium's.
func byPublisher(records []*kgo.Record) (ours, theirs []string) {
	for _, r := range records {
		if _, fromDebezium := harness.HeaderOf(r, "__debezium.context.taskId"); fromDebezium {
			theirs = append(theirs, describe(r))
		} else {
			ours = append(ours, describe(r))
		}
	}

	slices.Sort(ours)
	slices.Sort(theirs)
	return ours, theirs
}

// runImport imports a file with the database checks, and returns the settings and the report.
func runImport(t *testing.T, db *harness.Database, path string) (map[string]string, string, error) {
	t.Helper()
	var report strings.Builder
	cmd := exec.CommandContext(t.Context(), fixture.Build(t), "import", "debezium", path, "--worker", workerFile)
	cmd.Env = []string{"DATABASE_URL=" + db.URL()}
	cmd.Stderr = &report
	out, err := cmd.Output()
	settings := make(map[string]string)
	for line := range strings.Lines(string(out)) {
		if name, value, found := strings.Cut(line, "="); found {
			settings[name] = plain.Value(value)
		}
	}
	return settings, report.String(), err
}

// localEnviron points imported settings at the test's servers, with slots that no other test uses.
func localEnviron(settings map[string]string, db *harness.Database, kafka *harness.Cluster, slot string) []string {
	environ := []string{
		"DATABASE_URL=" + db.URL(), "KAFKA_BROKERS=" + kafka.Brokers(), "KAFKA_TOPIC_PARTITIONS=" + partitions, "HTTP_ADDR=127.0.0.1:0", "LOG_FORMAT=json",
	}

	for i, name := range slices.Sorted(maps.Keys(settings)) {
		switch {
		case strings.Contains(name, "KAFKA_"), strings.HasSuffix(name, "_URL"):
		case strings.HasSuffix(name, "REPLICATION_SLOT"):
			environ = append(environ, fmt.Sprintf("%s=%s_%d", name, slot, i))
		default:
			environ = append(environ, name+"="+settings[name])
		}
	}
	return environ
}

// describe prints a record without Debezium's context headers. It starts with the event id.
func describe(r *kgo.Record) string {
	show := func(b []byte) string {
		if b == nil {
			return "null"
		}
		return fmt.Sprintf("%#q", b)
	}

	var parts []string
	for _, h := range r.Headers {
		if !strings.HasPrefix(h.Key, "__debezium.context.") {
			parts = append(parts, h.Key+"="+show(h.Value))
		}
	}

	if r.Key != nil { // any partition is correct without a key
		parts = append(parts, "partition "+strconv.Itoa(int(r.Partition)))
	}
	return strings.Join(append(parts, "topic "+r.Topic, "key "+show(r.Key), "value "+show(r.Value)), ", ")
}
