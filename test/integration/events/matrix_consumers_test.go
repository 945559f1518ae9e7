package events

import (
	"context"
	"encoding/json"
	"log/slog"
	"maps"
	"slices"
	"strings"
	"testing"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgxpool"
	"github.com/twmb/franz-go/pkg/kgo"

	"walrelay/inbox"
	"walrelay/test/integration/fixture"
)

// checkAudit requires a clean audit, then plants a loss and requires that audit names it.
func (in *installation) checkAudit(records []*kgo.Record) {
	if in.choice[afterPublish] == "delete" {
		in.awaitSQL("0", "SELECT count(*) FROM "+in.table)
		in.mustName(in.command(refused, "audit"), "RELAY_AFTER_PUBLISH")
		return
	}
	published := len(slices.DeleteFunc(in.originals(), func(e event) bool { return e.message }))
	in.audit(0, auditCounts{Published: published, Found: published})

	in.duplicate(records[0]) // the number of records alone no longer reveals the loss
	in.rowsOnly = true
	in.write("a")
	lost := in.events[len(in.events)-1]
	in.events = in.events[:len(in.events)-1]
	if in.choice[afterPublish] == "mark" {
		mark := strings.Replace(in.shape.published, "IS NOT NULL", "= now()", 1)
		in.exec("UPDATE " + in.table + " SET " + mark + " WHERE " + in.shape.idColumn + " = '" + lost.id + "'")
	}
	in.mustName(in.audit(1, auditCounts{Published: published + 1, Found: published, Missing: 1}), `"`+lost.id+`"`)
}

type auditCounts struct{ Published, Found, Missing, Unknown int }

func (in *installation) audit(code int, want auditCounts) string {
	in.t.Helper()
	output := in.command(code, "audit", "--since", "1h", "--strict", "--json")
	checkAuditReport(in.t, output, want)
	return output
}

func checkAuditReport(t *testing.T, output string, want auditCounts) {
	t.Helper()
	_, report, _ := strings.Cut(output, "{\n") // after any log lines
	var got auditCounts
	if err := json.NewDecoder(strings.NewReader("{" + report)).Decode(&got); err != nil || got != want {
		t.Errorf("audit reports %+v, want %+v: %v", got, want, err)
	}
}

func (in *installation) originals() []event {
	return slices.DeleteFunc(slices.Clone(in.events), func(e event) bool { return e.replayed })
}

// checkInbox duplicates every record and requires that a consumer applies each event once, in order.
func (in *installation) checkInbox(records []*kgo.Record) {
	t := in.t
	in.duplicate(records...)

	// A final event on each partition shows that the consumer has passed the duplicates.
	for p := range int32(partitions) {
		in.duplicate(&kgo.Record{Topic: in.topic, Partition: p, Key: []byte("end"),
			Headers: []kgo.RecordHeader{{Key: "event_id", Value: []byte("end" + string('0'+p))}}})
	}

	inboxSQL := fixture.Command(t, nil, "migrate", "inbox") // a consumer has none of the relay's settings
	if code := inboxSQL.Code(t); code != 0 {
		t.Fatalf("walrelay migrate inbox: exit code %d", code)
	}
	in.exec(inboxSQL.Log())
	in.exec("CREATE TABLE applied (n serial, key text, id text)")
	defer in.startInboxConsumer()()
	in.awaitSQL("3", "SELECT count(*) FROM applied WHERE key = 'end'")

	want := map[string][]string{}
	for _, e := range in.originals() {
		want[in.key(e)] = append(want[in.key(e)], in.id(e))
	}

	for _, key := range slices.Sorted(maps.Keys(want)) {
		got := strings.Fields(in.f.DB.Text(t, "SELECT string_agg(id, ' ' ORDER BY n) FROM applied WHERE key = '"+key+"'"))
		if !slices.Equal(got, want[key]) {
			t.Errorf("key %s: applied %v, want %v", key, got, want[key])
		}
	}
}

func (in *installation) startInboxConsumer() (stop func()) {
	t := in.t
	pool, err := pgxpool.New(t.Context(), in.f.DB.URL())
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(pool.Close)

	claims, err := inbox.New(pool, inbox.Config{Consumer: in.f.Service})
	if err != nil {
		t.Fatal(err)
	}

	consumer := inbox.Consumer[pgx.Tx]{Inbox: claims, Log: slog.New(slog.NewTextHandler(t.Output(), nil)),
		Handle: func(ctx context.Context, tx pgx.Tx, e inbox.Event) error {
			_, err := tx.Exec(ctx, "INSERT INTO applied (key, id) VALUES ($1, $2)", string(e.Key), e.ID)
			return err
		}}

	ctx, cancel := context.WithCancel(t.Context())
	done := make(chan error, 1)
	go func() {
		done <- consumer.Run(ctx, kgo.SeedBrokers(strings.Split(in.f.Kafka.Brokers(), ",")...), kgo.ConsumeTopics(in.topic))
	}()

	return func() {
		cancel()
		if err := <-done; err != nil {
			t.Error(err)
		}
	}
}
