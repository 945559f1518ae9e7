package tables

import (
	"bytes"
	"context"
	"fmt"
	"os"
	"os/exec"
	"slices"
	"strings"
	"sync"
	"testing"
	"text/tabwriter"
	"time"

	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kgo"

	"walrelay/internal/localdev"
	"walrelay/test/harness"
	"walrelay/test/integration/fixture"
)

func TestMain(m *testing.M) { os.Exit(fixture.Run(m)) }

// TestTables runs inspect, migrate and run on each table, in wal and polling modes, with rows
// inserted before and after the relay starts.
func TestTables(t *testing.T) {
	dir, err := Folder()
	if err != nil {
		t.Fatal(err)
	}

	all, err := Read(dir)
	if err != nil {
		t.Fatal(err)
	}
	if len(all) == 0 {
		t.Fatalf("no .sql file in %s: check TABLES_DIR", dir)
	}

	server := harness.Postgres(t)
	results := results{by: map[string][]string{}}
	t.Run("all", func(t *testing.T) {
		for _, table := range all {
			t.Run(table.Name, func(t *testing.T) {
				t.Parallel()
				table.test(t, server, &results)
			})
		}
	})
	t.Logf("%d tables of %s:\n%s", len(all), dir, results.String())
}

func (table *Table) test(t *testing.T, server *harness.Server, results *results) {
	db := server.Database(t)
	db.Exec(t, table.Schema)
	db.Exec(t, table.Rows)
	settings, output, err := inspect(t, db)
	if table.Refused != "" {
		if err == nil || settings != nil || !strings.Contains(output, table.Refused) {
			t.Errorf("settings %q, error %v, stderr %s; want it refused: %s", settings, err, output, table.Refused)
		}
		results.add(table.Name, "refused", "refused", "refused", "refused")
		return
	}
	if err != nil {
		t.Fatalf("inspect --env: %v\n%s", err, output)
	}

	environ := append(settings, table.User...)
	keeps := slices.Contains(table.User, "RELAY_AFTER_PUBLISH=keep")
	line := []string{}
	for _, mode := range []string{"wal", "polling"} {
		for _, later := range []bool{false, true} {
			want := table.InTable()
			switch {
			case keeps && mode == "polling":
				line = append(line, "-") // RELAY_AFTER_PUBLISH=keep does not support polling
				continue
			case keeps && !later:
				want = nil // by default, keep skips rows that predate the slot
			case mode == "wal" && later:
				want = table.Records
			}

			name := mode + ", rows that are there"
			result := "FAILED"
			if later {
				name = mode + ", rows that come"
			}
			if t.Run(name, func(t *testing.T) {
				table.run(t, server, append(slices.Clone(environ), "RELAY_MODE="+mode), later, want)
			}) {
				result = fmt.Sprint(len(want))
			}
			line = append(line, result)
		}
	}
	results.add(table.Name, line...)
}

// inspect runs walrelay inspect --env.
func inspect(t *testing.T, db *harness.Database) (settings []string, stderr string, err error) {
	t.Helper()
	cmd := exec.CommandContext(t.Context(), fixture.Build(t), "inspect", "--env")
	cmd.Env = []string{"DATABASE_URL=" + db.URL()}
	var out, problems bytes.Buffer
	cmd.Stdout = &out
	cmd.Stderr = &problems
	err = cmd.Run()

	for line := range strings.Lines(out.String()) {
		settings = append(settings, strings.TrimSuffix(line, "\n"))
	}
	return settings, problems.String(), err
}

// run starts a relay on a new copy of the table and checks all that it publishes.
func (table *Table) run(t *testing.T, server *harness.Server, environ []string, later bool, want []Record) {
	db := server.Database(t)
	db.Exec(t, table.Schema)
	if !later {
		db.Exec(t, table.Rows)
	}

	// Use a private broker because topic names collide, and one partition for a total order.
	broker := harness.FakeKafka(t, localdev.BrokerOptions{Partitions: 1})
	environ = append(environ, "DATABASE_URL="+db.URL(), "KAFKA_BROKERS="+broker.Addr(), "REPLICATION_SLOT="+db.Name, "HTTP_ADDR=127.0.0.1:0", "LOG_FORMAT=json")
	if up := fixture.Command(t, environ, "migrate", "up"); up.Code(t) != 0 {
		t.Fatalf("migrate up, with\n%s\n%s", strings.Join(environ, "\n"), up.Log())
	}

	relay := fixture.Command(t, withLeastPrivilege(t, db, environ), "run").Ready(t)
	if later {
		db.Exec(t, table.Rows)
	}

	got := consume(t, broker.Addr(), len(want))
	relay.Stop(t)
	if n := produced(t, broker.Addr()); n != len(want) {
		t.Errorf("%d records are on Kafka, want %d", n, len(want))
	}

	for i, w := range want {
		at := slices.IndexFunc(got, func(r *kgo.Record) bool { return r.Topic == w.Topic })
		if at < 0 {
			t.Errorf("record %d is not on its topic %s; on Kafka is %s", i+1, w.Topic, list(got))
			continue
		}
		if fault := w.differs(got[at]); fault != "" {
			t.Errorf("record %d of topic %s: %s", i+1, w.Topic, fault)
		}
		got = slices.Delete(got, at, at+1)
	}
}

// withLeastPrivilege makes the relay connect as the role from "walrelay migrate role".
func withLeastPrivilege(t *testing.T, db *harness.Database, environ []string) []string {
	t.Helper()
	role := fixture.Command(t, environ, "migrate", "role", "--name", db.Name)
	if role.Code(t) != 0 {
		t.Fatalf("migrate role:\n%s", role.Log())
	}
	t.Cleanup(func() { db.DropRole(t, db.Name) })
	db.Exec(t, role.Log())
	return append(environ, "DATABASE_URL="+strings.Replace(db.URL(), "postgres@", db.Name+"@", 1))
}

// differs describes a mismatch, or returns "".
func (rec *Record) differs(r *kgo.Record) string {
	if fault := differ("key", rec.Key, r.Key); fault != "" {
		return fault
	}
	if fault := differ("value", rec.Value, r.Value); fault != "" {
		return fault
	}

	for _, header := range rec.Headers {
		if !slices.ContainsFunc(r.Headers, func(h kgo.RecordHeader) bool { return h.Key+"="+string(h.Value) == header }) {
			return fmt.Sprintf("no header %s: %s", header, list([]*kgo.Record{r}))
		}
	}
	return ""
}

func differ(what string, want *string, got []byte) string {
	if (want == nil) != (got == nil) || want != nil && *want != string(got) {
		if want == nil {
			return fmt.Sprintf("%s %q, want null", what, got)
		}
		return fmt.Sprintf("%s %q, want %q", what, got, *want)
	}
	return ""
}

func client(t *testing.T, broker string, opts ...kgo.Opt) *kgo.Client {
	t.Helper()
	c, err := kgo.NewClient(append(opts, kgo.SeedBrokers(broker), kgo.MetadataMinAge(50*time.Millisecond), kgo.MetadataMaxAge(200*time.Millisecond))...)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(c.Close)
	return c
}

// consume reads n records, or as many as arrive before the timeout.
func consume(t *testing.T, broker string, n int) (all []*kgo.Record) {
	t.Helper()
	c := client(t, broker, kgo.ConsumeRegex(), kgo.ConsumeTopics(".*"), kgo.ConsumeResetOffset(kgo.NewOffset().AtStart()))
	ctx, cancel := context.WithTimeout(t.Context(), fixture.Limit/2)
	defer cancel()
	for len(all) < n && ctx.Err() == nil {
		c.PollFetches(ctx).EachRecord(func(r *kgo.Record) { all = append(all, r) })
	}
	return all
}

// produced counts what is on all topics.
func produced(t *testing.T, broker string) int {
	t.Helper()
	offsets, err := kadm.NewClient(client(t, broker)).ListEndOffsets(t.Context())
	if err != nil {
		t.Fatal(err)
	}
	n := 0
	offsets.Each(func(o kadm.ListedOffset) { n += int(o.Offset) })
	return n
}

func list(records []*kgo.Record) string {
	var all strings.Builder
	for _, r := range records {
		fmt.Fprintf(&all, "\n  %s %q %q", r.Topic, r.Key, r.Value)
		for _, h := range r.Headers {
			fmt.Fprintf(&all, " %s=%s", h.Key, h.Value)
		}
	}
	return all.String()
}

// results collects the number of matching records for each table and variant.
type results struct {
	sync.Mutex
	by map[string][]string
}

func (r *results) add(table string, line ...string) {
	r.Lock()
	defer r.Unlock()
	r.by[table] = line
}

func (r *results) String() string {
	var out strings.Builder
	w := tabwriter.NewWriter(&out, 0, 0, 2, ' ', 0)
	fmt.Fprintln(w, "TABLE\tSTREAM, THERE\tCOME\tPOLLED, THERE\tCOME\t")

	var names []string
	for name := range r.by {
		names = append(names, name)
	}

	slices.Sort(names)
	for _, name := range names {
		fmt.Fprintf(w, "%s\t%s\t\n", name, strings.Join(r.by[name], "\t"))
	}
	w.Flush()
	return out.String()
}
