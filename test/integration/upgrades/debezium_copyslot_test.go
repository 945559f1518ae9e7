package upgrades

import (
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/twmb/franz-go/pkg/kgo"

	"walrelay/test/integration/fixture"
)

const copiedConnector = `connector.class=io.debezium.connector.postgresql.PostgresConnector
topic.prefix=shop
key.converter=org.apache.kafka.connect.storage.StringConverter
value.converter=org.apache.kafka.connect.storage.StringConverter
header.converter=org.apache.kafka.connect.storage.SimpleHeaderConverter
transforms=outbox
transforms.outbox.type=io.debezium.transforms.outbox.EventRouter
transforms.outbox.route.topic.replacement=%s.${routedByValue}
slot.name=%s
table.include.list=%s
`

// The page's commands publish exactly the events that the connector's slot has not confirmed. The
// test advances that slot itself, and test_decoding stands in for decoderbufs.
func TestCutoverByCopyingTheSlot(t *testing.T) {
	for _, c := range []struct {
		heading, plugin string
		tables          []string
	}{
		{"Another plugin", "test_decoding", []string{"public.outbox"}},
		{"Several outboxes", "pgoutput", []string{"billing.outbox", "public.outbox"}},
	} {
		t.Run(c.heading, func(t *testing.T) { // not parallel: the importer chooses the slot names
			f := fixture.New(t, fixture.Bare())
			p := readPage(t, strings.NewReplacer("postgres://postgres@localhost:5432/shop", "'"+f.DB.URL()+"'",
				"localhost:9092", f.Kafka.Brokers(), "'debezium'", "'"+f.Slot+"'"))
			f.DB.Exec(t, "CREATE SCHEMA billing")

			for _, table := range c.tables {
				f.DB.Exec(t, "CREATE TABLE "+table+" (id uuid PRIMARY KEY DEFAULT gen_random_uuid(), aggregatetype text, aggregateid text, type text, payload jsonb)")
			}

			insert := func(key string) (sql string) {
				for _, table := range c.tables {
					sql += fmt.Sprintf("INSERT INTO %s (aggregatetype, aggregateid, type, payload) VALUES ('Order', '%[1]s %s', 'Created', '{}');", table, key)
				}
				return sql
			}

			f.DB.Exec(t, fmt.Sprintf("SELECT pg_create_logical_replication_slot('%s', '%s')", f.Slot, c.plugin))
			f.DB.Exec(t, insert("before the publication"))
			connector := fmt.Appendf(nil, copiedConnector, f.Service, f.Slot, strings.Join(c.tables, ","))
			if err := os.WriteFile(filepath.Join(p.folder, "connector.properties"), connector, 0o600); err != nil {
				t.Fatal(err)
			}
			if out, err := p.enter(t, "walrelay import debezium connector.properties > relay.env"); err != nil {
				t.Fatalf("import: %v\n%s", err, out)
			}

			p.do(t, c.heading)
			if out, err := p.enter(t, p.blocks[c.heading][1]); err == nil || out != "" {
				t.Fatalf("copying a slot that precedes the publication: %v, want a failure without output\n%s", err, out)
			}

			open := f.DB.Connect(t) // a transaction that spans the cutover
			if _, err := open.Exec(t.Context(), "BEGIN;"+insert("2")); err != nil {
				t.Fatal(err)
			}

			f.DB.Exec(t, insert("published by the connector"))
			f.DB.Exec(t, "SELECT pg_replication_slot_advance('"+f.Slot+"', pg_current_wal_lsn())")
			f.DB.Exec(t, insert("1")+"DELETE FROM outbox WHERE aggregateid LIKE '% 1'")
			relay := p.run(t, c.heading)
			if _, err := open.Exec(t.Context(), "COMMIT"); err != nil {
				t.Fatal(err)
			}

			var got, want []string
			for _, table := range c.tables {
				want = append(want, table+" 1", table+" 2")
			}

			records, err := f.Kafka.ConsumeMatching(t, "^"+f.Service).Until(fixture.Within(t, fixture.Limit),
				func(all []*kgo.Record) bool { return len(all) >= len(want) })
			relay.Stop(t)

			for _, r := range records {
				got = append(got, string(r.Key))
			}
			if slices.Sort(got); err != nil || !slices.Equal(got, want) {
				t.Errorf("published %q, want %q: %v", got, want, err)
			}
		})
	}
}
