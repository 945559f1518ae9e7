package histories

import (
	"maps"
	"slices"
	"strconv"
	"strings"
	"testing"

	"github.com/jackc/pgx/v5"
	"github.com/twmb/franz-go/pkg/kadm"

	"walrelay/test/harness"
	"walrelay/test/integration/fixture"
)

// world runs the steps of one history. Commands run as an administrator, and the relay with the minimal role.
type world struct {
	*fixture.Fixture
	t       *testing.T
	history history
	table   *table
	conn    *pgx.Conn
	topic   string
	events  []*event

	relay       *fixture.Binary // nil after a step has stopped it
	topicPaused bool
	allPaused   bool
	lastFailure string // the output of the last command that has failed
}

// newWorld returns after a relay has published the first event.
func newWorld(t *testing.T, h history) *world {
	f := fixture.New(t, fixture.Bare())
	f.DB.Exec(t, "ALTER DATABASE "+f.DB.Name+" SET timezone = '"+h.timeZone+"'")
	w := &world{
		Fixture: f,
		t:       t,
		history: h,
		table:   newTable(h.shape, h.afterPublish),
		conn:    f.DB.Connect(t),
		topic:   f.Service + ".orders",
	}

	w.set(w.table.settings())
	w.set(map[string]string{
		"LOG_FORMAT":                  "text",
		"ROUTER_TOPIC":                w.topic,
		"RELAY_MODE":                  h.mode,
		"RELAY_AFTER_PUBLISH":         h.afterPublish,
		"RELAY_DELIVERY":              h.delivery,
		"RELAY_KEEP_DEAD_LETTERS":     "true",
		"RELAY_SWEEP_INTERVAL":        "1s",
		"REPLICATION_STATUS_INTERVAL": "200ms",
		"POLLING_INTERVAL":            "200ms",
		"KAFKA_MAX_MESSAGE_BYTES":     strconv.Itoa(sizeLimit),
	})

	if _, err := kadm.NewClient(f.Kafka.Client(t)).CreateTopic(t.Context(), 1, 1, nil, w.topic); err != nil {
		t.Fatal(err)
	}
	if h.shape != "default" {
		w.exec(w.table.createSQL())
	}
	w.Walrelay(t, 0, "migrate", "up")
	w.Grant(t)

	w.start()
	if h.mode == "wal" {
		fixture.Await(t, "the relay streams", func() bool { return w.exists("walrelay_state WHERE phase = 'streaming'") })
	}
	w.write("insert", "a")
	w.More(t, 1)
	return w
}

func (w *world) set(settings map[string]string) {
	for name, value := range settings {
		w.Setenv(name, value)
	}
}

func (w *world) exec(sql string) {
	w.t.Helper()
	if _, err := w.conn.Exec(w.t.Context(), sql); err != nil {
		w.t.Fatalf("%s: %v", sql, err)
	}
}

func (w *world) exists(from string) bool {
	return w.DB.Text(w.t, "SELECT EXISTS (SELECT FROM "+from+")") == "t"
}

// try reports whether a command succeeds. It may fail after a migration, until the relay's advice has been followed.
func (w *world) try(args ...string) bool {
	command := fixture.Command(w.t, w.Environ(), args...)
	if command.Code(w.t) != 0 {
		w.lastFailure = command.Log()
		return false
	}
	return true
}

func (w *world) do(steps ...string) {
	for _, step := range steps {
		w.step(step)
	}
}

// step runs a write such as "insert:a", a migration such as "@rename-id", or an action of the operator.
func (w *world) step(step string) {
	if kind, key, found := strings.Cut(step, ":"); found {
		w.write(kind, key)
		return
	}
	if name, found := strings.CutPrefix(step, "@"); found {
		w.migrate(name)
		return
	}

	switch step {
	case "start":
		w.start()
	case "stop":
		w.stop()
	case "kill":
		w.kill()
	case "sync":
		w.sync()
	case "pause":
		w.try("pause", "--wait", "4s", "--topic", w.topic)
		w.topicPaused = true
	case "resume":
		w.topicPaused = w.topicPaused && !w.try("resume", "--wait", "0s", "--topic", w.topic)
	case "pause-all":
		w.try("pause", "--wait", "4s")
		w.allPaused = true
	case "resume-all":
		w.allPaused = w.allPaused && !w.try("resume", "--wait", "0s")
	case "retry":
		w.try("dead-letter", "retry", "--wait", "0s")
	case "raise-limit":
		w.stop()
		w.Setenv("KAFKA_MAX_MESSAGE_BYTES", "")
		w.start()
	default:
		w.t.Fatalf("unknown step %q", step)
	}
}

func (w *world) running() bool { return w.relay != nil && w.relay.Running() }

func (w *world) start() {
	if w.running() {
		return
	}
	w.awaitExit()

	w.relay = fixture.Command(w.t, append(w.Environ(), "DATABASE_URL="+harness.SecureURL(w.DB.URL(), w.Role())), "run")
	fixture.Await(w.t, "the relay handles signals", func() bool { return w.relay.Log() != "" })
}

func (w *world) stop() {
	if w.running() {
		w.relay.Terminate(w.t)
	}
	w.awaitExit()
}

func (w *world) kill() {
	if w.running() {
		w.relay.KillIfRunning(w.t)
	}
	w.awaitExit()
}

func (w *world) awaitExit() {
	if w.relay == nil {
		return
	}

	if w.relay.Code(w.t) != 0 {
		for _, e := range w.events {
			e.interrupted = true
		}
	}
	w.relay = nil
}

// sync waits until every event so far is published or a dead letter, unless the relay exits or is paused.
func (w *world) sync() {
	if w.allPaused {
		return
	}

	written := w.DB.Text(w.t, "SELECT pg_current_wal_flush_lsn()")
	w.awaitNone("pg_replication_slots WHERE database = current_database() AND confirmed_flush_lsn < '" + written + "'")
	w.awaitNone("outbox WHERE " + w.table.pendingSQL())
}

// awaitNone waits until there are no such rows, or the relay has exited.
func (w *world) awaitNone(from string) {
	fixture.Await(w.t, "the relay exits, or leaves no row in "+from, func() bool { return !w.running() || !w.exists(from) })
}

// migrate returns the SQL that it has run. It restarts a running relay only if the settings change.
func (w *world) migrate(name string) string {
	i := slices.IndexFunc(migrations, func(m migration) bool { return m.name == name })
	if i < 0 {
		w.t.Fatalf("unknown migration %q", name)
	}

	before := w.table.settings()
	sql := migrations[i].apply(w.table)
	if sql == "" {
		w.t.Fatalf("the migration %q does not apply to this table", name)
	}

	restart := w.running() && !maps.Equal(before, w.table.settings())
	if restart {
		w.stop()
	}

	w.t.Log(sql)
	w.exec(sql)
	w.set(w.table.settings())
	w.noteChangedIdentities(name)

	if restart {
		w.start()
	}
	return sql
}

// noteChangedIdentities allows the duplicates that the manual describes for a conversion that shifts or rounds created_at.
func (w *world) noteChangedIdentities(migration string) {
	if w.history.shape != "orm" { // the only table whose created_at identifies rows
		return
	}

	shifts := migration == "created-tz" && w.history.timeZone != "UTC"
	if shifts || migration == "created-precision-3" {
		for _, e := range w.events {
			e.identityChanged = true
		}
	}
}
