package events

import (
	"cmp"
	"flag"
	"fmt"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"

	"walrelay/postgres"
	"walrelay/test/integration/fixture"
)

var outboxes = flag.Int("matrix.outboxes", 9, "the number of outboxes that TestSameRecordOnEveryPath generates")

// A row gives the same record however it reaches Kafka. Each path gets a copy of the same rows with
// other ids, and its records are compared with the streamed ones.
func TestSameRecordOnEveryPath(t *testing.T) {
	t.Parallel()
	for n := range *outboxes {
		t.Run(fmt.Sprintf("seed %d outbox %d", *seed, n), func(t *testing.T) {
			t.Parallel()
			o := createOutbox(t, n)
			o.stream(t)

			for _, path := range []struct {
				name string
				test func(*testing.T)
			}{
				{"polled", o.poll}, {"replayed", o.replay}, {"sampled by doctor", o.doctor},
				{"released after polling", o.releasePolled}, {"released after streaming", o.releaseStreamed}, {"retried", o.retry},
				{"retried by the last release", o.retryWith(fixture.LatestRelease)},
				{"audited", o.audit}, {"emitted", o.emit},
			} {
				if !t.Run(path.name, path.test) {
					return // the next path would inherit its unpublished rows
				}
			}
		})
	}
}

// generatedOutbox is an installed outboxDesign.
type generatedOutbox struct {
	outboxDesign
	f        *fixture.Fixture
	program  string // the relay's binary
	started  time.Time
	copies   int        // how often the rows have been inserted
	topics   []string   // of the streamed records
	streamed [][]string // for each row, the description of its streamed record
}

func createOutbox(t *testing.T, n int) *generatedOutbox {
	f := fixture.New(t, fixture.Bare(), fixture.Set("POLLING_INTERVAL", "50ms"), fixture.Set("KAFKA_TOPIC_PARTITIONS", fmt.Sprint(partitions)))
	o := &generatedOutbox{outboxDesign: design(*seed, n, f.Service), f: f, program: fixture.Build(t), started: time.Now().Add(-time.Minute)}
	t.Cleanup(func() {
		if t.Failed() {
			t.Log(o.outboxDesign)
		}
	})

	// These defaults change how PostgreSQL prints values.
	for _, setting := range []string{
		"timezone = '" + o.zone + "'", "datestyle = German", "intervalstyle = sql_standard", "extra_float_digits = -3", "bytea_output = escape",
	} {
		f.DB.Exec(t, "ALTER DATABASE "+f.DB.Name+" SET "+setting)
	}

	for name, value := range o.settings {
		f.Setenv(name, value)
	}

	create, alter := o.definitions()
	f.DB.Exec(t, userTypes+"; "+create)
	o.f.Walrelay(t, 0, "migrate", "up")
	f.DB.Exec(t, alter)
	f.Consumer(t) // must outlive the subtests
	return o
}

func (o *generatedOutbox) stream(t *testing.T) {
	relay := o.start(t, "wal")
	for _, r := range o.records(t, o.insert(t, ""), false) {
		o.streamed = append(o.streamed, o.describe(r))
		if !slices.Contains(o.topics, r.Topic) {
			o.topics = append(o.topics, r.Topic)
		}
	}
	o.stop(t, relay)
}

func (o *generatedOutbox) poll(t *testing.T) {
	relay := o.start(t, "polling")
	o.compare(t, o.records(t, o.insert(t, ""), false))
	o.stop(t, relay)
}

func (o *generatedOutbox) replay(t *testing.T) {
	var ids []string
	for row := range rowsPerPath {
		ids = append(ids, eventID(1, row))
	}
	o.f.Walrelay(t, 0, "replay", "--event-id", strings.Join(ids, ","))
	o.compare(t, o.records(t, 1, true))
}

func (o *generatedOutbox) doctor(t *testing.T) {
	want := "rows are routed to " + strings.Join(slices.Sorted(slices.Values(o.topics)), ", ")
	if output := strings.Join(strings.Fields(o.f.Walrelay(t, 0, "doctor")), " "); !strings.Contains(output, want) {
		t.Errorf("doctor does not report that %s", want)
	}
}

func (o *generatedOutbox) releasePolled(t *testing.T) { o.release(t, "polling", "") }

// The dead letter of a row that the application has deleted is written from the WAL.
func (o *generatedOutbox) releaseStreamed(t *testing.T) {
	o.release(t, "wal", "", "DELETE FROM outbox WHERE xmin = pg_current_xact_id()::xid")
}

// release inserts the rows once for each statement while their topics are paused, and resumes them.
func (o *generatedOutbox) release(t *testing.T, mode string, statements ...string) {
	var topics []string
	for _, topic := range o.topics {
		topics = append(topics, "--topic", topic)
	}

	relay := o.start(t, mode)
	o.f.Walrelay(t, 0, append([]string{"pause"}, topics...)...)
	var copies []int
	for _, sql := range statements {
		copies = append(copies, o.insert(t, sql))
	}
	o.awaitDeadLetters(t, relay, len(copies)*rowsPerPath)

	o.f.Walrelay(t, 0, append([]string{"resume"}, topics...)...)
	o.awaitDeadLetters(t, relay, 0)
	for _, n := range copies {
		o.compare(t, o.records(t, n, false))
	}
	o.stop(t, relay)
}

func (o *generatedOutbox) retry(t *testing.T) {
	relay := o.start(t, "wal", "ROUTER_TOPIC_ALLOW=other.*")
	n := o.insert(t, "")
	o.awaitDeadLetters(t, relay, rowsPerPath)
	o.stop(t, relay)
	o.f.Walrelay(t, 0, "accept", "--yes") // the removal of the variable
	relay = o.start(t, "wal")
	o.f.Walrelay(t, 0, "dead-letter", "retry", "--wait", "50s")
	o.compare(t, o.records(t, n, false))
	o.stop(t, relay)
}

// After a rollback, the last release uses the current dead-letter table.
func (o *generatedOutbox) retryWith(release string) func(*testing.T) {
	return func(t *testing.T) {
		o.program = fixture.Release(t, release)
		defer func() { o.program = fixture.Build(t) }()
		o.retry(t)
	}
}

func (o *generatedOutbox) audit(t *testing.T) {
	rows, _ := strconv.Atoi(o.f.DB.Text(t, "SELECT count(*) FROM outbox"))
	checkAuditReport(t, o.f.Walrelay(t, 0, "audit", "--since", "96h", "--strict", "--json"), auditCounts{Published: rows, Found: rows})
}

// A message from outbox_emit is compared with the row that outbox_append writes for the same arguments, in
// a session with unusual settings. The columns without an argument get their values from defaults.
func (o *generatedOutbox) emit(t *testing.T) {
	alter := "CREATE SEQUENCE ids START 100000; ALTER TABLE outbox ALTER id SET DEFAULT nextval('ids')"
	argument := map[string]string{"aggregate_id": "a"}
	for _, c := range o.columns {
		alter += ", ALTER " + c.name + " SET DEFAULT CASE current_setting('test.row')"
		for row := range rowsPerPath {
			if value := c.values[row%len(c.values)]; value != null {
				alter += fmt.Sprintf(" WHEN '%d' THEN %s::%s", row, postgres.Literal(value), c.typ)
				argument[c.name] = cmp.Or(value, argument[c.name])
			}
		}
		alter += " END"
	}

	o.f.DB.Exec(t, alter)
	for name, value := range map[string]string{
		"REPLICATION_MESSAGE_PREFIX": "outbox", "RELAY_MODE": "wal", "RELAY_AFTER_PUBLISH": "keep", "RELAY_KEEP_DEAD_LETTERS": "true",
	} {
		o.f.Setenv(name, value)
	}

	o.f.Walrelay(t, 0, "migrate", "up", "--functions")
	relay := o.start(t, "wal")
	sql := "SET LOCAL timezone = 'Asia/Kathmandu'; SET LOCAL datestyle = 'SQL, DMY'; SET LOCAL intervalstyle = iso_8601; SET LOCAL extra_float_digits = -5;"
	for _, function := range []string{"append", "emit"} {
		o.copies++
		for row := range rowsPerPath {
			sql += fmt.Sprintf(`SET LOCAL test.row = %d; SELECT outbox_%s('Order', %s, %s, '{"n":  1.50}', event_id => '%s');`,
				row, function, postgres.Literal(argument["aggregate_id"]), postgres.Literal(argument["event_type"]), eventID(o.copies, row))
		}
	}

	if zone := o.f.DB.Text(t, sql+"SHOW timezone"); zone != "Asia/Kathmandu" {
		t.Errorf("outbox_emit has changed its caller's time zone to %s", zone)
	}
	for row, r := range o.records(t, o.copies-1, false) {
		o.streamed[row] = o.describe(r)
	}
	o.compare(t, o.records(t, o.copies, false))
	relay.Stop(t)
}

func (o *generatedOutbox) start(t *testing.T, mode string, settings ...string) *fixture.Binary {
	t.Helper()
	o.f.Setenv("RELAY_MODE", mode)
	relay := fixture.Program(t, o.program, o.f.RelayEnviron(t, settings...), "run").Ready(t)
	if mode == "wal" {
		fixture.Await(t, "the relay streams", func() bool { return strings.Contains(relay.Log(), `"msg":"streaming"`) })
	}
	return relay
}

func (o *generatedOutbox) stop(t *testing.T, relay *fixture.Binary) {
	t.Helper()
	o.f.Settled(t)
	relay.Stop(t)
}

func (o *generatedOutbox) awaitDeadLetters(t *testing.T, relay *fixture.Binary, want int) {
	t.Helper()
	fixture.Await(t, fmt.Sprint(want, " dead letters wait"), func() bool {
		if !relay.Running() {
			t.Fatal("the relay has exited")
		}
		return o.f.DB.Text(t, "SELECT count(*) FROM outbox_dead_letter WHERE letter_done_at IS NULL") == fmt.Sprint(want)
	})
}

func eventID(copyNumber, row int) string {
	return fmt.Sprintf("eeeeeeee-0000-4000-8000-%06d%06d", copyNumber, row)
}

var eventIDPattern = regexp.MustCompile(`eeeeeeee-0000-4000-8000-\d{12}`)

// insert commits a new copy of the rows together with another statement, and returns its number.
func (o *generatedOutbox) insert(t *testing.T, also string) int {
	t.Helper()
	o.copies++
	names := "id, event_id"
	for _, c := range o.columns {
		names += ", " + c.name
	}

	var rows []string
	for row := range rowsPerPath {
		values := fmt.Sprintf("'%d', '%s'", 100*o.copies+row, eventID(o.copies, row))
		for _, c := range o.columns {
			if value := c.values[row%len(c.values)]; value == null {
				values += ", NULL"
			} else {
				values += ", " + postgres.Literal(value)
			}
		}
		rows = append(rows, "("+values+")")
	}
	o.f.DB.Exec(t, "INSERT INTO outbox ("+names+") VALUES "+strings.Join(rows, ", ")+"; "+also)
	return o.copies
}

// records waits for the original or the replayed records of a copy, and returns them by row.
func (o *generatedOutbox) records(t *testing.T, copyNumber int, replayed bool) []*kgo.Record {
	t.Helper()
	found := make([]*kgo.Record, rowsPerPath)
	_, err := o.f.Consumer(t).Until(fixture.Within(t, fixture.Limit), func(all []*kgo.Record) bool {
		for _, r := range all {
			if slices.ContainsFunc(r.Headers, func(h kgo.RecordHeader) bool { return h.Key == "replayed" }) != replayed {
				continue
			}
			id := eventIDPattern.FindString(fmt.Sprintf("%s %s", r.Headers, r.Value))
			for row := range found {
				if id == eventID(copyNumber, row) {
					found[row] = r
				}
			}
		}
		return !slices.Contains(found, nil)
	})
	if err != nil {
		t.Fatal(err)
	}
	return found
}

// describe lists the parts of a record in order, without the event id and the headers that are
// documented to depend on the path.
func (o *generatedOutbox) describe(r *kgo.Record) []string {
	quote := func(b []byte) string {
		if b == nil {
			return "null"
		}
		return strconv.Quote(eventIDPattern.ReplaceAllString(string(b), "<event id>"))
	}

	parts := []string{"topic " + r.Topic, "key " + quote(r.Key), "value " + quote(r.Value)}
	if r.Key != nil {
		parts = append(parts, fmt.Sprint("partition ", r.Partition))
	}
	if r.Timestamp.Before(o.started) { // otherwise it is the time of publication
		parts = append(parts, "timestamp "+r.Timestamp.UTC().String())
	}

	for _, h := range r.Headers {
		if h.Key != "position" && h.Key != "replayed" {
			parts = append(parts, "header "+h.Key+" "+quote(h.Value))
		}
	}
	return parts
}

func (o *generatedOutbox) compare(t *testing.T, records []*kgo.Record) {
	t.Helper()
	for row, r := range records {
		got, want := o.describe(r), o.streamed[row]
		if slices.Equal(got, want) {
			continue
		}
		if len(without(got, want))+len(without(want, got)) > 0 { // otherwise only the order differs
			got, want = without(got, want), without(want, got)
		}
		t.Errorf("row %d has\n\t%s\nbut was streamed with\n\t%s", row, strings.Join(got, "\n\t"), strings.Join(want, "\n\t"))
	}
}

func without(all, others []string) []string {
	return slices.DeleteFunc(slices.Clone(all), func(s string) bool { return slices.Contains(others, s) })
}
