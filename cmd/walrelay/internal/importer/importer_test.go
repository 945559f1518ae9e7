package importer

import (
	"strings"
	"testing"
)

const (
	source = `connector.class=io.debezium.connector.postgresql.PostgresConnector
plugin.name=pgoutput
topic.prefix=library
table.include.list=public.loans
transforms=r
transforms.r.type=io.debezium.transforms.outbox.EventRouter
`
	connector = source + "key.converter=StringConverter\nvalue.converter=JsonConverter\n"
	secret    = "hunter2"
)

var (
	legacy = strings.Replace(connector, "topic.prefix", "database.server.name", 1) // Debezium 1.x
	server = rewrite(source, "debezium.source.NAME=VALUE\n") + "debezium.sink.type=kafka\n"
)

func imported(t *testing.T, text, workerText string) *Result {
	t.Helper()
	file, err := parseConfig("input", strings.NewReader(text))
	var worker *File
	if err == nil && workerText != "" {
		worker, err = parseConfig("worker", strings.NewReader(workerText))
	}
	if err != nil {
		t.Fatal(err)
	}

	r, err := translateFile(t.Context(), file, worker, nil)
	if err != nil {
		t.Fatal(err)
	}
	if output := r.Env() + r.Report(); strings.Contains(output, secret) {
		t.Errorf("the output contains a secret:\n%s", output)
	}

	for _, s := range r.sets {
		for key, p := range s.byKey {
			if p.status == unclassified {
				t.Errorf("%s is not classified", key)
			}
		}
	}
	return r
}

// rewrite puts each property of text into a format with the words NAME and VALUE.
func rewrite(text, format string) (out string) {
	for line := range strings.FieldsSeq(text) {
		name, value, _ := strings.Cut(line, "=")
		out += strings.NewReplacer("NAME", name, "VALUE", value).Replace(format)
	}
	return out
}

func TestFileFormats(t *testing.T) {
	want := imported(t, connector+"value.converter.schemas.enable=false", "").Env()
	flat := "{" + rewrite(connector, `"NAME": "VALUE",`) + `"value.converter.schemas.enable": false,}`
	for name, text := range map[string]string{
		"flat JSON":    flat,
		"wrapped JSON": "\uFEFF// saved\r\n" + `{"name": "a", "tasks": [], "config": ` + flat + "}",
		"code fence":   "```json\n" + flat + "\n```\n",
		"JSON array":   "[" + flat + "]",
		"properties":   "! caf\xe9\r\n" + rewrite(connector, " NAME : \\\r\n  VALUE \r\n") + "value.converter.schemas.enable FALSE",
		"Strimzi": "kind: Secret\n---\n---\nkind: KafkaConnect\nspec: {config: {key.converter: StringConverter, value.converter.schemas.enable: false}}\n" +
			"---\nkind: KafkaConnector\nspec:\n  config:\n" + rewrite(source, "    NAME: VALUE # comment\n"),
	} {
		if got := imported(t, text, "").Env(); got != want {
			t.Errorf("%s:\n%s\nwant\n%s", name, got, want)
		}
	}
}

func TestMalformedFiles(t *testing.T) {
	for text, want := range map[string]string{
		"{\n\"database.password\": " + secret + "}":  "input: line 2, column 22: invalid JSON",
		"kind: KafkaConnector\na: b: " + secret:      "input: line 2: invalid YAML",
		"kind: KafkaConnector\npassword: *" + secret: "invalid YAML",
		"a=b\npassword=\\u" + secret:                 "input: line 2: invalid properties",
		`{"transforms": ["a"]}`:                      `"transforms" is a list`,
		"\r\n":                                       "is empty",
		"PK\x00":                                     "byte 2 is NUL",
		strings.Repeat("[", maxFileSize):             "objects and arrays",
		strings.Repeat("#", maxFileSize+1):           "larger than 1 MiB",
	} {
		_, err := parseConfig("input", strings.NewReader(text))
		if err == nil || !strings.Contains(err.Error(), want) || strings.Contains(err.Error(), secret) {
			t.Errorf("%.40q: error %v, want %q", text, err, want)
		}
	}
}

func TestOnlyDebeziumsTracingInterceptorIsNotNeeded(t *testing.T) {
	const tracing = "io.debezium.tracing.DebeziumTracingProducerInterceptor"
	for classes, identical := range map[string]bool{
		tracing: true, "io.debezium.transforms.tracing.DebeziumTracingProducerInterceptor": true,
		tracing + ", my.Own": false, "my.DebeziumTracingProducerInterceptor": false,
	} {
		for _, r := range []*Result{
			imported(t, connector, "bootstrap.servers=localhost:1\nproducer.interceptor.classes="+classes),
			imported(t, connector+"producer.override.interceptor.classes="+classes, ""),
			imported(t, server+"debezium.sink.kafka.producer.interceptor.classes="+classes, ""),
		} {
			if r.Identical() != identical {
				t.Errorf("%s: identical is %v, want %v:\n%s", classes, r.Identical(), identical, r.Report())
			}
		}
	}
}

func TestTranslated(t *testing.T) {
	for _, c := range []struct{ text, worker, want string }{
		{connector, "", "OUTBOX_COLUMN_EVENT_ID=id OUTBOX_COLUMN_PUBLISHED_AT=- RELAY_EXISTING_ROWS=publish RELAY_KEEP_DEAD_LETTERS=true " +
			"REPLICATION_SLOT=debezium ROUTER_TOPIC=outbox.event.{aggregate_type} ROUTER_VALUE_CONVERTER=json-schema-auto"},
		{connector + "database.hostname=localhost\ndatabase.user=a b\ndatabase.dbname=c\ndatabase.password=" + secret, "",
			"DATABASE_URL='postgres://a%20b@localhost:5432/c'"},
		{connector + "database.user=${file:" + secret + "}\nsnapshot.mode=never", "", "RELAY_EXISTING_ROWS=skip"},
		{source + "key.converter.schemas.enable=false\nvalue.converter=JsonConverter",
			"key.converter=JsonConverter\nvalue.converter.schemas.enable=false\nbootstrap.servers=SSL://localhost:1\n" +
				"security.protocol=SASL_SSL\nsasl.jaas.config=" + secret,
			"ROUTER_KEY_CONVERTER=json-schema-auto ROUTER_VALUE_CONVERTER=json-schema-auto KAFKA_BROKERS=localhost:1 KAFKA_TLS=true"},
		{strings.Replace(legacy, "table.include.list", "table.whitelist", 1) + "plugin.name=decoderbufs", "",
			"OUTBOX_TABLE=public.loans REPLICATION_SLOT=walrelay_loans"},
		{legacy + "transforms.r.table.field.event.payload.id=reader", "", "OUTBOX_COLUMN_AGGREGATE_ID=reader"},
		{connector + "transforms.r.table.field.event.payload.id=reader", "", "OUTBOX_COLUMN_AGGREGATE_ID=aggregateid"},
		{connector + "table.blacklist=public.loans", "", "OUTBOX_TABLE=public.loans"},
		{connector + "transforms.r.table.fields.additional.placement=kind : header : type,desk:partition\ntransforms.r.table.field.event.timestamp=lent", "",
			"ROUTER_HEADERS=type={kind} ROUTER_PARTITION=desk ROUTER_TIMESTAMP=lent"},
		{connector + "heartbeat.action.query=DELETE FROM loans_heartbeat; INSERT INTO beats VALUES ('loans')", "", "OUTBOX_TABLE=public.loans"},
		{server + "debezium.source.key.converter.schemas.enable=false", "producer.partitioner.class=my.Own\nkey.converter=StringConverter",
			"ROUTER_KEY_CONVERTER=json ROUTER_VALUE_CONVERTER=json-schema-auto"},
		{connector + "table.include.list=public.loans,fines[.]outbox,public.signals\nsignal.data.collection=public.signals", "",
			"RELAY_PIPELINES=loans,fines_outbox PIPELINE_LOANS_REPLICATION_SLOT=walrelay_loans PIPELINE_FINES_OUTBOX_OUTBOX_TABLE=fines.outbox"},
		{connector + "transforms.r.route.topic.regex=a-(?<event>.*)\ntransforms.r.route.topic.replacement=${event}.$10", "", "ROUTER_TOPIC={1}.{1}0"},
		{connector + "transforms=r,f\ntransforms.f.type=" + stockTransforms + "Filter\ntransforms.f.predicate=p\n" +
			"predicates.p.type=" + stockTransforms + "predicates.TopicNameMatches\npredicates.p.pattern=__debezium.*", "", "OUTBOX_TABLE=public.loans"},
		{server + "debezium.source.transforms.r.route.topic.replacement=a.$${routedByValue}", "",
			"ROUTER_TOPIC=a.{aggregate_type} ROUTER_HEADER_CONVERTER=json-schema-auto"},
	} {
		r := imported(t, c.text, c.worker)
		for line := range strings.FieldsSeq(c.want) {
			if !r.Identical() || !strings.Contains("\n"+r.Env(), "\n"+line+"\n") {
				t.Errorf("want %s in\n%s%s", line, r.Env(), r.Report())
			}
		}
	}
}

func TestRefused(t *testing.T) {
	for text, want := range map[string]string{
		source: "key.converter: is inherited from the worker",
		rewrite(source, "debezium.source.NAME=VALUE\n") + "debezium.sink.type=redis": "the sink is redis",

		connector + "connector.class=MySqlConnector":              "only Debezium's PostgreSQL connector",
		connector + "transforms=r,x\ntransforms.x.type=my.Own":    "the transform my.Own",
		connector + "transforms=":                                 "does not pass through the event router",
		connector + "value.converter=AvroConverter":               "registers schemas",
		connector + "value.converter.schemas.enable=no":           "must be true or false",
		connector + "table.include.list=.*loans":                  "set DATABASE_URL to resolve patterns",
		connector + "slot.name=${env:" + secret + "}":             "slot.name: contains a placeholder",
		connector + "something.new=" + secret:                     "something.new: has no known equivalent",
		connector + `slot.name="a"`:                               "remove the quotes",
		connector + "plugin.name=pgouput":                         "must be pgoutput",
		connector + "snapshot.mode=always":                        "at most one snapshot",
		connector + "binary.handling.mode=octal":                  "ROUTER_BINARY_HANDLING",
		connector + "producer.override.partitioner.class=my.Own":  "partitions by the key's hash",
		connector + "transforms.r.route.topic.regex=(?!a).*":      "not an RE2 expression",
		connector + "transforms.r.route.topic.replacement=${ENV}": "capture group",
		connector + `transforms.r.route.by.field=a\nb`:            "control character",

		strings.Replace(connector, "table.include.list", "table.whitelist", 1):                       "the tables are unknown",
		connector + "database.server.name=a\ntransforms.r.table.field.event.payload.id=reader":       "only before Debezium 2.0",
		legacy + "transforms.r.table.field.event.payload.id=a\ntransforms.r.table.field.event.key=b": "column a replaces a NULL key",

		connector + "heartbeat.action.query=delete from \"public\".\"loans\" where lent < '${age}'": "prunes public.loans",
		connector + "heartbeat.action.query=WITH gone AS (DELETE\\nFROM ONLY Loans) SELECT 1":       "prunes public.loans",
		connector + "heartbeat.action.query=TRUNCATE TABLE beats,loans;":                            "prunes public.loans",
		connector + "heartbeat.action.query=INSERT INTO loans(id) VALUES (1)":                       "writes events to public.loans",

		connector + "transforms.${env:a}.route.by.field=a":         "placeholder in its name",
		connector + "key.converter.key.serializer.encoding=UTF-16": "only UTF-8",
		connector + "transforms.r.table.expand.json.payload=true\n" +
			"transforms.r.table.json.payload.empty.array.behavior=optional_string": "omits empty arrays",
		connector + "transforms.r.table.fields.additional.placement=a:header\n" +
			"transforms.r.table.field.additional.missing=ignore": "set DATABASE_URL",

		server + "debezium.format.value.apicurio.registry.url=http://localhost": "ExtJsonConverter",
		server + "debezium.source.converter.decimal.format=NUMERIC":             "only BASE64",
		server + "debezium.format.value.class=my.Own":                           "the converter my.Own",
		server + "debezium.format.value.class=ByteArrayConverter":               "decodes this converter's bytes as UTF-8",
		server + "debezium.format.key=${FORMAT}":                                "debezium.format.key: contains a placeholder",
		server + "debezium.sink.kafka.producer.serializer.encoding=UTF-16":      "only UTF-8",
		server + "debezium.source.transforms.r.route.topic.replacement=$$1":     "contains a placeholder",
		server + "debezium.engine.factory=my.Own":                               "runs Java code",
		server + "quarkus.profile=staging":                                      "selects other properties",
		server + "quarkus.config.locations=more.properties":                     "selects other properties",
		server + "debezium.format.header=clientprovided\ndebezium.format.header.class=SimpleHeaderConverter\n" +
			"debezium.source.transforms.r.table.fields.additional.placement=kind:header": "omits a NULL header",
	} {
		if r := imported(t, text, ""); r.Identical() || !strings.Contains(r.Report(), want) || !strings.HasPrefix(r.Env(), "# INCOMPLETE") {
			t.Errorf("want %q in\n%s", want, r.Report())
		}
	}
}
