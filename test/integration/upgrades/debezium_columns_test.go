package upgrades

import (
	"strings"
	"testing"

	"github.com/twmb/franz-go/pkg/kgo"

	"walrelay/test/harness"
	"walrelay/test/integration/fixture"
)

// A key has the same bytes whether its row is streamed, polled, retried or audited. The event type
// is NULL.
func TestTypedKeysOnEveryPath(t *testing.T) {
	const id = "00000000-0000-4000-8000-000000000001"
	for _, c := range []struct{ mode, typ, key, want string }{
		{"wal", "uuid", id, `{"schema":{"type":"string","optional":false,"name":"io.debezium.data.Uuid","version":1},"payload":"` + id + `"}`},
		{"wal", "bytea", `\x00ff`, `{"schema":{"type":"bytes","optional":false},"payload":"AP8="}`},
		{"polling", "bigint", "7", `{"schema":{"type":"int64","optional":false},"payload":7}`},
	} {
		t.Run(c.typ, func(t *testing.T) {
			t.Parallel()
			db := harness.Postgres(t).Database(t)
			kafka := harness.Kafka(t)
			topic := kafka.Topic(t, 3)
			db.Exec(t, "CREATE TABLE outbox (id bigserial PRIMARY KEY, event_id uuid NOT NULL DEFAULT gen_random_uuid(), aggregate_type text, aggregate_id "+
				c.typ+" NOT NULL, event_type text, payload jsonb DEFAULT '{}', created_at timestamptz DEFAULT now(), published_at timestamptz)")
			environ := localEnviron(map[string]string{
				"RELAY_MODE": c.mode, "REPLICATION_SLOT": "", "ROUTER_FORMAT": "debezium", "ROUTER_KEY_CONVERTER": "json-schema-auto", "ROUTER_TOPIC": "{aggregate_type}",
			}, db, kafka, harness.Name(t))

			succeed := func(args ...string) {
				t.Helper()
				if code := fixture.Command(t, environ, args...).Code(t); code != 0 {
					t.Fatalf("%v: exit code %d", args, code)
				}
			}

			succeed("migrate", "up")
			succeed("doctor")
			relay := fixture.Command(t, environ, "run").Ready(t)
			ctx := fixture.Within(t, fixture.Limit)
			db.Exec(t, "INSERT INTO outbox (aggregate_type, aggregate_id) VALUES ('"+topic+"', '"+c.key+"'), (NULL, '"+c.key+"')")
			db.Eventually(ctx, t, "1", "SELECT count(*) FROM outbox_dead_letter")

			db.Exec(t, "UPDATE outbox_dead_letter SET aggregate_type = '"+topic+"'")
			succeed("dead-letter", "retry")
			records, err := kafka.Consume(t, topic).Until(ctx, func(all []*kgo.Record) bool { return len(all) >= 2 })
			if err != nil {
				t.Fatal(err)
			}

			for _, r := range records {
				if string(r.Key) != c.want || string(r.Value) != "{}" {
					t.Errorf("%s, want key %s", describe(r), c.want)
				}
			}
			relay.Stop(t)
			succeed("audit")
		})
	}
}

func TestImportChecksTheDatabase(t *testing.T) {
	for change, want := range map[string]string{
		"DROP TABLE loans":                            "public.loans does not exist",
		"ALTER TABLE loans DROP remark":               `has no column "remark"`,
		"ALTER TABLE loans ALTER opens TYPE interval": "may encode differently",
		"CREATE PUBLICATION dbz_publication":          "does not publish inserts into public.loans",
	} {
		db := harness.Postgres(t).Database(t)
		db.Exec(t, configuration{}.schema(t, ownConnectors)+change)
		if _, report, err := runImport(t, db, ownConnectors+"/schemas.properties"); err == nil || !strings.Contains(report, want) {
			t.Errorf("%s: error %v, want %q in\n%s", change, err, want, report)
		}
	}
}
