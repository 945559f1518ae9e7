package events

import (
	"fmt"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kgo"

	"walrelay/test/integration/fixture"
)

// blockedEvents is how many events follow the failed one of their key.
const blockedEvents = 30

// incident is a consumer's ordinary troubles, in the order of its methods. The consumer has only the documented grants.
type incident struct {
	*testEnv
	name     string // of the consumer and its group
	client   *kgo.Client
	consumer *fixture.Binary
}

func testIncident(t *testing.T, l language, folder string) {
	in := &incident{testEnv: newEnv(t), name: "billing-" + l.name}
	in.client = in.Kafka.Client(t, gzipped)
	in.removeMembers(t, in.name)

	// A sequence survives a rollback, so it counts every attempt.
	in.DB.Exec(t, `ALTER TABLE invoices ADD n bigint GENERATED ALWAYS AS IDENTITY;
		CREATE SEQUENCE blocked_claims;
		CREATE FUNCTION count_claim() RETURNS trigger LANGUAGE plpgsql AS $$BEGIN PERFORM nextval('public.blocked_claims'); RETURN NEW; END$$;
		CREATE TRIGGER count_claim BEFORE INSERT ON inbox FOR EACH ROW WHEN (NEW.event_id LIKE 'blocked-%') EXECUTE FUNCTION count_claim()`)

	role := fixture.InboxRole(t, in.DB, "billing")
	in.DB.Exec(t, "GRANT INSERT ON invoices TO "+role.Name)
	cfg := in.Config(t)
	cfg.Database.URL = role.URL

	in.storeLeftovers(t)
	in.consumer = fixture.Program(t, "/bin/sh", environ(t, cfg, in.topic), l.command(folder, l.consumer)...)
	in.retriesAndPrunesAtTheStart(t)
	in.recoversFromAMigration(t)
	in.finishesTheRunningEvent(t, l.terminated)

	if got := in.DB.Text(t, `SELECT sum(attempts) FROM inbox_dead_letter WHERE topic = 'other'`); got != "1" {
		t.Error("a failed event of a topic that the consumer does not read was retried")
	}
	if got := in.DB.Text(t, `SELECT count(*) FROM inbox_dead_letter WHERE key = 'no-id'`); got != "1" {
		t.Error("an event without an id was handled, although it may be a duplicate")
	}
}

// storeLeftovers stores the failed events and the claims of an earlier run.
func (in *incident) storeLeftovers(t *testing.T) {
	in.DB.Exec(t, fmt.Sprintf(`
		SELECT inbox_set_aside('%[1]s', id, topic, key, convert_to(json_build_object('total', total)::text, 'UTF8'), headers::jsonb, 'a bug')
		FROM (VALUES ('foreign', 'other', 'foreign', 1, '{}'), ('%[2]s/0/99', '%[2]s', 'no-id', 1, '{}'),
			('left-1', '%[2]s', 'left', 1, '{"event_type": "OrderCreated"}'), ('left-2', '%[2]s', 'left', 2, '{"event_type": "OrderPaid"}'),
			('left-3', '%[2]s', 'left', 3, NULL)) v (id, topic, key, total, headers);
		INSERT INTO inbox SELECT '%[1]s', 'old-' || n, NULL, now() - interval '31 days' FROM generate_series(1, 10001) n;
		INSERT INTO inbox VALUES ('%[1]s', 'old-enough', NULL, now() - interval '29 days'), ('mail', 'old-mail', NULL, now() - interval '31 days')`,
		in.name, in.topic))
}

func (in *incident) retriesAndPrunesAtTheStart(t *testing.T) {
	in.awaitTotals(t, "left", "1 3")
	in.DB.Eventually(fixture.Within(t, fixture.Limit), t, "old-enough old-mail",
		`SELECT string_agg(event_id, ' ' ORDER BY event_id) FROM inbox WHERE event_id LIKE 'old-%'`)
}

func (in *incident) recoversFromAMigration(t *testing.T) {
	in.DB.Exec(t, `ALTER TABLE invoices RENAME TO hidden`)
	in.produce(t, "migrated", "first", 0)
	totals := []string{"0"}
	for n := 1; n <= blockedEvents; n++ {
		in.produce(t, "migrated", fmt.Sprint("blocked-", n), n)
		totals = append(totals, fmt.Sprint(n))
	}

	in.DB.Eventually(fixture.Within(t, fixture.Limit), t, fmt.Sprint(len(totals)), `SELECT count(*) FROM inbox_dead_letter WHERE key = 'migrated'`)
	if got, _ := strconv.Atoi(in.DB.Text(t, `SELECT last_value FROM blocked_claims`)); got < blockedEvents || got >= 2*blockedEvents {
		t.Errorf("%d blocked events were tried %d times, want about once each", blockedEvents, got)
	}

	in.DB.Exec(t, `ALTER TABLE hidden RENAME TO invoices`)
	in.awaitTotals(t, "migrated", strings.Join(totals, " "))
}

func (in *incident) finishesTheRunningEvent(t *testing.T, wantCode int) {
	lock := in.DB.Connect(t)
	if _, err := lock.Exec(t.Context(), `BEGIN; LOCK invoices`); err != nil {
		t.Fatal(err)
	}

	running := in.produce(t, "stopped", "running", 1)
	in.produce(t, "stopped", "next", 2)
	in.DB.Eventually(fixture.Within(t, fixture.Limit), t, "1", `SELECT count(*) FROM pg_locks WHERE relation = 'invoices'::regclass AND NOT granted`)

	in.consumer.Terminate(t)
	time.Sleep(time.Second) // nothing shows that the signal has arrived
	if _, err := lock.Exec(t.Context(), `COMMIT`); err != nil {
		t.Fatal(err)
	}

	if code := in.consumer.Code(t); code != wantCode {
		t.Errorf("exit code %d after SIGTERM, want %d", code, wantCode)
	}
	if got := in.DB.Text(t, totalsSQL("stopped")); got != "1" {
		t.Errorf("totals after SIGTERM: %s, want only that of the running event", got)
	}

	offsets, err := kadm.NewClient(in.client).FetchOffsets(t.Context(), in.name)
	if err != nil {
		t.Fatal(err)
	}
	if committed, _ := offsets.Lookup(in.topic, 0); committed.At != running+1 {
		t.Errorf("committed offset %d, want %d", committed.At, running+1)
	}
}

// produce sends an event of an order, and returns its offset.
func (in *incident) produce(t *testing.T, order, id string, total int) int64 {
	t.Helper()
	r := &kgo.Record{Topic: in.topic, Key: []byte(order), Value: fmt.Appendf(nil, `{"total": %d}`, total), Headers: []kgo.RecordHeader{
		{Key: "event_id", Value: []byte(id)}, {Key: "event_type", Value: []byte("OrderCreated")}}}
	if err := in.client.ProduceSync(t.Context(), r).FirstErr(); err != nil {
		t.Fatal(err)
	}
	return r.Offset
}

func totalsSQL(order string) string {
	return `SELECT string_agg(total::integer::text, ' ' ORDER BY n) FROM invoices WHERE order_id = '` + order + `'`
}

// awaitTotals allows for the minute between the Go consumer's retries.
func (in *incident) awaitTotals(t *testing.T, order, want string) {
	t.Helper()
	in.DB.Eventually(fixture.Within(t, time.Minute+fixture.Limit), t, want, totalsSQL(order))
}
