package importer

import (
	"strings"
	"testing"
)

func TestConfluentCloud(t *testing.T) {
	const managed = `connector.class=PostgresCdcSourceV2
database.hostname=db
database.dbname=library
kafka.auth.mode=KAFKA_API_KEY
kafka.api.secret=` + secret + `
topic.prefix=library
slot.name=loans
table.include.list=public.loans
transforms=r
transforms.r.type=io.debezium.transforms.outbox.EventRouter
`
	for _, c := range []struct {
		more      string
		identical bool
		want      []string
	}{
		{"", true, []string{"OUTBOX_TABLE=public.loans\n", "REPLICATION_SLOT=loans\n", "ROUTER_KEY_CONVERTER=json\n", "ROUTER_VALUE_CONVERTER=json\n",
			"KAFKA_TLS=true\n", "KAFKA_SASL_MECHANISM=PLAIN\n", "KAFKA_TOPIC_PARTITIONS=1\n", "manual       kafka.api.secret"}},
		{"output.key.format=STRING\noutput.data.format=json", true, []string{"ROUTER_KEY_CONVERTER=string\n", "translated   output.data.format"}},
		{"value.converter.schemas.enable=true", true, []string{"ROUTER_VALUE_CONVERTER=json-schema-auto\n"}},
		{"kafka.endpoint=SASL_SSL://k:9092\nexactly.once.enabled=true", true, []string{"KAFKA_BROKERS=k:9092\n", "RELAY_DELIVERY=exactly-once\n"}},
		{"database.sslkey=" + secret, true, []string{"manual       database.sslkey: is an uploaded file"}},
		{"output.data.format=AVRO", false, []string{"unsupported  output.data.format", "OUTBOX_TABLE=public.loans\n"}},
		{"output.data.format=JSON\nvalue.converter=StringConverter", false, []string{"output.data.format: conflicts with value.converter"}},
		{"after.state.only=true", false, []string{"unsupported  after.state.only"}},
		{"csfle.enabled=true", false, []string{"unsupported  csfle.enabled"}},
		{"connector.class=PostgresCdcSource", false, []string{"unsupported  after.state.only", "OUTBOX_TABLE=public.loans\n"}},
	} {
		r := imported(t, managed+c.more, "")
		output := r.Env() + r.Report()
		if r.Identical() != c.identical || strings.Contains(output, "--worker") {
			t.Errorf("%q: want identical records: %v, and no advice about a worker:\n%s", c.more, c.identical, output)
		}

		for _, want := range c.want {
			if !strings.Contains(output, want) {
				t.Errorf("%q: the output lacks %q:\n%s", c.more, want, output)
			}
		}
	}
}

func TestSecureSchemeIsKeptIfTheProtocolIsUnknown(t *testing.T) {
	r := imported(t, connector+"producer.override.bootstrap.servers=SASL_SSL://k:9092", "")
	if !r.Identical() || !strings.Contains(r.Env(), "KAFKA_BROKERS=SASL_SSL://k:9092\n") {
		t.Errorf("%s%s", r.Env(), r.Report())
	}
}
