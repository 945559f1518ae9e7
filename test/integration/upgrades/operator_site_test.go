package upgrades

import (
	"bytes"
	"context"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kgo"

	"walrelay/internal/localdev"
	"walrelay/test/harness"
	"walrelay/test/integration/fixture"
	"walrelay/test/staterow"
)

// savedSite is a copy of a site, so that each action from a state begins there instead of repeating the way to it.
type savedSite struct {
	path    string // the actions that led here
	state   string
	data    string // a copy of the data directory, which includes the slot
	records []*kgo.Record
	written int
}

// explorer holds the states that TestOperatorActions has visited.
type explorer struct {
	kafka   *harness.Cluster
	servers chan *harness.Server
	dir     string
	actions atomic.Int64

	mu   sync.Mutex
	seen map[string]bool
	next []savedSite
}

func newExplorer(t *testing.T) *explorer {
	for _, program := range []string{"pg_dump", "psql"} {
		if _, err := exec.LookPath(program); err != nil {
			harness.Skip(t, t.Name(), program+" is not on the PATH")
		}
	}

	e := &explorer{kafka: harness.Kafka(t), servers: make(chan *harness.Server, 4), dir: t.TempDir(), seen: map[string]bool{}}
	for range cap(e.servers) {
		e.servers <- harness.Fresh(t, harness.NoSync())
	}
	return e
}

// roots returns an outbox that a relay has published with keep, before and after migrate mark.
func (e *explorer) roots(t *testing.T) []savedSite {
	s := e.open(t, savedSite{})
	defer s.close()
	s.db.Exec(t, `CREATE TABLE outbox (id uuid PRIMARY KEY DEFAULT gen_random_uuid(), aggregate_type text DEFAULT 'Order', aggregate_id text DEFAULT '42',
		event_type text DEFAULT 'Created', payload jsonb)`)

	for _, template := range []string{"template0", "template1"} { // they would be most of each copy
		s.db.Exec(t, "ALTER DATABASE "+template+" IS_TEMPLATE false")
		s.db.Exec(t, "DROP DATABASE "+template)
	}

	s.mustCommand(keepFile, "migrate", "up")
	b := fixture.Command(t, s.environ(keepFile), "run")
	fixture.Await(t, "the relay streams", func() bool { return s.atRest(keepFile, b.Log()) })
	b.Stop(t)
	s.run(keepFile)
	s.save("start")
	b = fixture.Command(t, s.environ(keepFile), "run").Ready(t)
	s.mustCommand(keepFile, "migrate", "mark")
	b.Stop(t)
	s.save("prepared")
	return e.takeNext()
}

// expand tries every action in each of the states, and returns the new states.
func (e *explorer) expand(t *testing.T, depth int, level []savedSite) []savedSite {
	t.Run(fmt.Sprint("depth ", depth), func(t *testing.T) {
		for _, from := range level {
			for _, a := range operatorActions {
				if a.needs == nil || a.needs.MatchString(from.state) {
					t.Run(from.path+","+a.name, func(t *testing.T) { e.try(t, from, a) })
				}
			}
		}
	})

	for _, from := range level {
		if err := os.RemoveAll(from.data); err != nil {
			t.Error(err)
		}
	}
	return e.takeNext()
}

func (e *explorer) try(t *testing.T, from savedSite, a operatorAction) {
	t.Parallel()
	e.actions.Add(1)
	t.Log("from", from.state)
	s := e.open(t, from)
	path := from.path + "," + a.name
	defer s.close()
	if a.file == "" {
		a.do(s)
		s.write()
		s.save(path)
		return
	}

	r := s.run(a.file)
	s.save(path)
	s.followAdvice(a.file, r)
}

func (e *explorer) takeNext() (level []savedSite) {
	level = e.next
	e.next = nil
	slices.SortFunc(level, func(a, b savedSite) int { return strings.Compare(a.state, b.state) })
	return level
}

// site is a database and a topic. The payloads of its events count from 1.
type site struct {
	*explorer
	t        *testing.T
	db       *harness.Database
	topic    string
	consumer *harness.Consumer
	written  int
}

// open borrows a server until close, and gives it and a new topic the saved contents.
func (e *explorer) open(t *testing.T, from savedSite) *site {
	s := &site{explorer: e, t: t, topic: e.kafka.Topic(t, 1), written: from.written}
	s.consumer = e.kafka.Consume(t, s.topic)
	var copies []*kgo.Record
	for _, r := range from.records {
		copies = append(copies, &kgo.Record{Topic: s.topic, Key: r.Key, Value: r.Value, Headers: r.Headers, Timestamp: r.Timestamp})
	}
	if err := e.kafka.Client(t).ProduceSync(fixture.Within(t, fixture.Limit), copies...).FirstErr(); err != nil {
		t.Fatal(err)
	}

	s.db = &harness.Database{Server: <-e.servers, Name: "postgres"}
	if from.data != "" {
		s.whileStopped(localdev.Immediate, func(data string) error {
			if err := os.RemoveAll(data); err != nil {
				return err
			}
			return exec.Command("cp", "-a", from.data, data).Run()
		})
	}
	return s
}

func (s *site) close() { s.servers <- s.db.Server }

// whileStopped reports an error without ending the test, so that the caller always returns the server.
func (s *site) whileStopped(mode localdev.Mode, do func(data string) error) {
	server := s.db.Server.Control()
	err := server.Stop(s.t.Context(), mode)
	if err == nil {
		err = do(filepath.Join(server.Dir(), "data"))
	}
	if err == nil {
		err = server.Start(s.t.Context())
	}
	if err != nil {
		s.t.Error(err)
	}
}

// stateSQL describes what the next relay can find, apart from the rows and positions.
const stateSQL = `
SELECT format('prepared=%s stored=%s phase=%s slot=%s gap=%s listed=%s restored=%s paused=%s',
  EXISTS (SELECT FROM pg_attribute WHERE attrelid = 'outbox'::regclass AND attname = 'published_at'),
  (SELECT snapshot::json->>'after_publish' FROM walrelay_state WHERE shard = ` + staterow.Settings + `), s.phase,
  EXISTS (SELECT FROM pg_replication_slots),
  (SELECT CASE WHEN (g->>'open')::bool THEN 'open' WHEN (g->>'wal_only')::bool AND g->>'recovered' IS NULL THEN 'unrecovered' END
   FROM walrelay_state, CAST(snapshot AS json) g WHERE shard = ` + staterow.Gap + `),
  EXISTS (SELECT FROM walrelay_state WHERE shard > ` + staterow.Snapshot + ` AND snapshot <> '{}'),
  s.table_oid <> 'outbox'::regclass::oid, s.paused_at IS NOT NULL)
FROM walrelay_state s WHERE shard = ` + staterow.Phase

// save keeps a copy of the site if its state is new.
func (s *site) save(path string) {
	saved := savedSite{path: path, state: s.db.Text(s.t, stateSQL), records: s.readAll(), written: s.written}
	s.mu.Lock()
	known := s.seen[saved.state]
	s.seen[saved.state] = true
	saved.data = filepath.Join(s.dir, strconv.Itoa(len(s.seen)))
	s.mu.Unlock()
	if known {
		return
	}

	s.t.Log("new state:", saved.state)
	s.whileStopped(localdev.Fast, func(data string) error { return exec.Command("cp", "-a", data, saved.data).Run() })
	s.mu.Lock()
	defer s.mu.Unlock()
	s.next = append(s.next, saved)
}

func (s *site) environ(file string) []string {
	return append([]string{"DATABASE_URL=" + s.db.URL(), "KAFKA_BROKERS=" + s.kafka.Brokers(), "ROUTER_TOPIC=" + s.topic, "OUTBOX_COLUMN_EVENT_ID=-",
		"HTTP_ADDR=127.0.0.1:0", "LOG_FORMAT=json", "POLLING_INTERVAL=50ms", "REPLICATION_RETRY_INTERVAL=1s"}, strings.Fields(file)...)
}

func (s *site) command(file string, args ...string) (code int, output string) {
	s.t.Helper()
	b := fixture.Command(s.t, s.environ(file), args...)
	return b.Code(s.t), b.Log()
}

func (s *site) mustCommand(file string, args ...string) {
	s.t.Helper()
	if code, output := s.command(file, args...); code != 0 {
		s.t.Fatalf("walrelay %v: exit code %d\n%s", args, code, output)
	}
}

func (s *site) write() {
	s.written++
	s.db.Text(s.t, fmt.Sprintf("INSERT INTO outbox (payload) VALUES ('%d') RETURNING id", s.written))
}

func (s *site) loseSlot() { s.db.Exec(s.t, "SELECT pg_drop_replication_slot('walrelay')") }

// takenBack is the payload of an event that a restore removes from the table.
const takenBack = "0"

// restoreInPlace restores a dump over the database. The slot retains an event that was written after the dump.
func (s *site) restoreInPlace() {
	dump, err := exec.CommandContext(s.t.Context(), "pg_dump", "--clean", "--if-exists", s.db.URL()).Output()
	if err != nil {
		harness.Skip(s.t, s.t.Name(), "it needs a pg_dump that supports the server: "+err.Error())
	}
	s.db.Exec(s.t, "INSERT INTO outbox (payload) VALUES ('"+takenBack+"')")
	psql := exec.CommandContext(s.t.Context(), "psql", "-X", "-v", "ON_ERROR_STOP=1", s.db.URL())
	psql.Stdin = bytes.NewReader(dump)
	if out, err := psql.CombinedOutput(); err != nil {
		s.t.Fatalf("%v\n%s", err, out)
	}
}

func (s *site) hasEvent(n int) bool {
	ctx, cancel := context.WithTimeout(s.t.Context(), 5*time.Millisecond)
	defer cancel()
	_, err := s.consumer.Until(ctx, func(all []*kgo.Record) bool { return slices.Contains(payloads(all), strconv.Itoa(n)) })
	return err == nil
}

// readAll returns the topic's records. No relay may be running.
func (s *site) readAll() []*kgo.Record {
	ctx := fixture.Within(s.t, fixture.Limit)
	ends, err := kadm.NewClient(s.kafka.Client(s.t)).ListEndOffsets(ctx, s.topic)
	if err == nil {
		_, err = s.consumer.Until(ctx, func([]*kgo.Record) bool { return s.consumer.Reached(s.topic, 0, ends[s.topic][0].Offset) })
	}
	if err != nil {
		s.t.Fatal(err)
	}
	return slices.Clone(s.consumer.Records())
}

// expectEachOnce ignores the order, which a recovery does not keep. If the slot has delivered an event that a restore took
// back, the relay may repeat later ones, so that the key ends on its newest event.
func (s *site) expectEachOnce() {
	s.t.Helper()
	all := payloads(s.readAll())
	seen := map[string]bool{}
	mayRepeat := false
	for _, value := range all {
		if value == takenBack {
			mayRepeat = true
			continue
		}
		if seen[value] && !mayRepeat {
			s.t.Errorf("event %s is repeated in %v", value, all)
		}
		seen[value] = true
	}
	if len(seen) != s.written {
		s.t.Errorf("Kafka has %v, want %d events", all, s.written)
	}
}
