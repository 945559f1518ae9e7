package events

import (
	"os/exec"
	"slices"
	"strconv"
	"strings"
	"testing"

	"github.com/twmb/franz-go/pkg/kgo"

	"walrelay/test/harness"
	"walrelay/test/integration/fixture"
)

// The common clients read a backlog that was published with the default settings, without a package for a codec.
func TestClientsReadTheDefaultCodec(t *testing.T) {
	harness.Only(t, harness.Examples)
	const events = 500
	kafka := harness.Kafka(t)
	topic := kafka.Topic(t, 1)
	f := fixture.New(t, fixture.To(kafka), fixture.Set("ROUTER_TOPIC", topic), fixture.Set("RELAY_EXISTING_ROWS", "publish"))
	f.DB.Exec(t, `INSERT INTO outbox (aggregate_type, aggregate_id, event_type, payload)
		SELECT 'Order', n, 'OrderCreated', (SELECT jsonb_agg(jsonb_build_object('article', md5(line::text), 'quantity', n, 'currency', 'EUR'))
			FROM generate_series(0, n % 30) line) FROM generate_series(1, `+strconv.Itoa(events)+`) n`)

	f.Relay(t)
	f.Settled(t)
	records, err := kafka.Consume(t, topic).Events(fixture.Within(t, fixture.Limit), events)
	if err != nil || !slices.ContainsFunc(records, func(r *kgo.Record) bool { return r.Attrs.CompressionType() != 0 }) {
		t.Fatalf("no record is compressed: %v", err)
	}
	want := f.DB.Text(t, `SELECT string_agg(payload::text, E'\n' ORDER BY id) FROM outbox`) + "\n"

	// The programs in testdata/clients are installed as the example in the same language is.
	like := func(example, source string) language {
		l := languages[slices.IndexFunc(languages, func(l language) bool { return l.name == example })]
		l.name = "clients-" + source
		l.source = "testdata/clients/" + source
		return l
	}

	for _, c := range []struct {
		name string
		language
		command []string
	}{
		{"KafkaJS", like("typescript", "node"), []string{"node", "read.js"}},
		{"kafka-python", like("python", "python"), []string{"venv/bin/python", "read.py", "kafka-python"}},
		{"aiokafka", like("python", "python"), []string{"venv/bin/python", "read.py", "aiokafka"}},
		{"librdkafka", like("python", "python"), []string{"venv/bin/python", "read.py", "librdkafka"}},
		{"Java", like("java", "java"), []string{"java", "-XX:TieredStopAtLevel=1", "-cp", "lib/*", "Read.java"}},
	} {
		t.Run(c.name, func(t *testing.T) {
			folder := c.prepare(t)
			args := append(c.command, kafka.Brokers(), topic, strconv.Itoa(events))
			var log strings.Builder
			cmd := exec.CommandContext(fixture.Within(t, 2*fixture.Limit), args[0], args[1:]...)
			cmd.Dir = folder
			cmd.Stderr = &log
			if got, err := cmd.Output(); err != nil || string(got) != want {
				t.Errorf("read %d of %d bytes: %v\n%.300s\n%s", len(got), len(want), err, got, &log)
			}
		})
	}
}
