package upgrades

import (
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/twmb/franz-go/pkg/kgo"

	"walrelay/test/harness"
	"walrelay/test/integration/fixture"
)

// messageConnector routes the logical messages with the prefix outbox, and captures no table.
const messageConnector = `connector.class=io.debezium.connector.postgresql.PostgresConnector
plugin.name=pgoutput
topic.prefix=library
snapshot.mode=no_data
publication.autocreate.mode=no_tables
message.prefix.include.list=outbox
transforms=decode,route
transforms.decode.type=io.debezium.connector.postgresql.transforms.DecodeLogicalDecodingMessageContent
transforms.route.type=io.debezium.transforms.outbox.EventRouter
`

const withoutSchemas = `key.converter=org.apache.kafka.connect.storage.StringConverter
value.converter=org.apache.kafka.connect.json.JsonConverter
value.converter.schemas.enable=false
`

var createTable = regexp.MustCompile(`CREATE TABLE .*;`)

// prepareMessages writes a connector's file, creates the table that its import prints, and returns the path.
func prepareMessages(t *testing.T, db *harness.Database, properties string) string {
	t.Helper()
	path := filepath.Join(t.TempDir(), "connector.properties")
	if err := os.WriteFile(path, []byte(messageConnector+properties), 0o600); err != nil {
		t.Fatal(err)
	}

	_, report, err := runImport(t, db, path)
	if err == nil || !createTable.MatchString(report) {
		t.Fatalf("import without a table: error %v, want its definition in\n%s", err, report)
	}
	db.Exec(t, createTable.FindString(report))
	return path
}

// Debezium and a relay with the imported settings publish the same logical messages to the same
// topics, except for those that the import's report excludes.
func TestImportedMessagesMatchDebezium(t *testing.T) {
	kafka, worker := startWorker(t, readConfiguration(t, workerFile))
	objects := []string{
		`{"n": 1, "big": 3000000000, "price": 1.50, "gone": null, "none": [], "open": true, "note": "Grüße, \"\u00e9\" 😀"}`,
		`{"lines": [{"title": "a", "shelf": {"row": 1}}, {"title": "b", "shelf": {"row": 2}}], "tags": ["x", "y"]}`,
		`{}`,
	}

	texts := []string{`"{\"n\": 1.50, \"gone\": null}"`, `"Grüße"`, `""`}
	const textPayload = "ALTER TABLE outbox_messages ALTER payload TYPE text"
	for name, c := range map[string]struct {
		properties, alter string
		payloads          []string
	}{
		"schemas": {"", "", objects},
		"envelope": {withoutSchemas + "header.converter=org.apache.kafka.connect.json.JsonConverter\n" +
			"transforms.route.table.fields.additional.placement=type:header,type:envelope:kind", "", objects},
		"nulls": {withoutSchemas + "transforms.decode.fields.null.include=true\ntransforms.route.route.tombstone.on.empty.payload=true\n" +
			"transforms.route.table.fields.additional.placement=type:header,remark:header,copies:header,desk:partition",
			"ALTER TABLE outbox_messages ALTER copies TYPE bigint USING NULL, ALTER id TYPE uuid USING NULL", append(objects, "null")},
		"strings":          {"", textPayload, texts},
		"expanded strings": {withoutSchemas + "transforms.route.table.expand.json.payload=true", textPayload, texts},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			db := harness.Postgres(t).Database(t)
			route := harness.Name(t)
			path := prepareMessages(t, db, c.properties)
			if c.alter != "" {
				db.Exec(t, c.alter)
			}

			settings, report, err := runImport(t, db, path)
			if err != nil {
				t.Fatalf("import: %v\n%s", err, report)
			}

			// Debezium writes no context headers for a message, but byPublisher needs one.
			config := readConfiguration(t, path)
			maps.Copy(config, configuration{
				"transforms": config["transforms"] + ",mark", "transforms.mark.type": "org.apache.kafka.connect.transforms.InsertHeader",
				"transforms.mark.header": "__debezium.context.taskId", "transforms.mark.value.literal": "0",
			})
			relay := startBoth(t, kafka, worker, db, route, config, settings)

			conn := db.Connect(t)
			emitted := 0
			emit := func(transactional bool, prefix, key, payload string) {
				emitted++
				content := fmt.Sprintf(`{"id": "00000000-0000-4000-8000-%012d", "aggregatetype": %q, "aggregateid": %q, "type": "Lent", `+
					`"remark": null, "copies": 12, "desk": 3, "unknown": [1], "payload": %s}`, emitted, route, key, payload)
				if _, err := conn.Exec(t.Context(), "SELECT pg_logical_emit_message($1, $2, $3::text)", transactional, prefix, content); err != nil {
					t.Fatal(err)
				}
			}

			const excluded = "only-debezium"
			emit(false, "outbox", excluded, c.payloads[0])
			emit(true, "OUTBOX", excluded, c.payloads[0])
			emit(true, "outbox2", "neither", c.payloads[0])
			for i, payload := range c.payloads {
				emit(true, "outbox", fmt.Sprint("reader-é-", i), payload)
			}

			events := len(c.payloads)
			consumer := kafka.ConsumeMatching(t, route, "^"+regexp.QuoteMeta("outbox.event."+route)+"$")
			_, err = consumer.Until(fixture.Within(t, fixture.Limit), func(all []*kgo.Record) bool { return len(all) >= 2*events+2 })
			relay.Stop(t)
			got, all := byPublisher(consumer.Records())
			want := slices.DeleteFunc(slices.Clone(all), func(record string) bool { return strings.Contains(record, excluded) })
			if err != nil || len(want) != events || len(all) != events+2 || !slices.Equal(got, want) {
				t.Errorf("%d events, error %v\nwalrelay:\n%s\nDebezium:\n%s", events, err, strings.Join(got, "\n"), strings.Join(all, "\n"))
			}

			for _, difference := range []string{"non-transactional", "case-insensitive"} {
				if !strings.Contains(report, difference) {
					t.Errorf("the report does not mention %s:\n%s", difference, report)
				}
			}
		})
	}
}

func TestImportChecksTheTableOfMessages(t *testing.T) {
	db := harness.Postgres(t).Database(t)
	path := prepareMessages(t, db, "")
	db.Exec(t, "CREATE TABLE books (isbn text)") // in no publication, so Debezium ignores it

	for _, c := range []struct{ change, want string }{
		{"CREATE PUBLICATION dbz_publication", "does not publish inserts into public.outbox_messages"},
		{"ALTER PUBLICATION dbz_publication ADD TABLE outbox_messages", ""},
		{"ALTER TABLE outbox_messages ALTER aggregateid SET NOT NULL", "drop NOT NULL"},
		{"ALTER TABLE outbox_messages ALTER id TYPE bigint USING NULL", "must be a string"},
		{"ALTER PUBLICATION dbz_publication ADD TABLE books", `public.books has no column "payload"`},
	} {
		db.Exec(t, c.change)
		if _, report, err := runImport(t, db, path); (err == nil) != (c.want == "") || !strings.Contains(report, c.want) {
			t.Errorf("%s: error %v, want %q in\n%s", c.change, err, c.want, report)
		}
	}
}
