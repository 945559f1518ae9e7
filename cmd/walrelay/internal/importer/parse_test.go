package importer

import (
	"os"
	"path/filepath"
	"strings"
	"testing"
)

const (
	replacement = "transforms.r.route.topic.replacement"
	curl        = "curl -sS -X POST -H 'Content-Type: application/json' localhost:8083/connectors "
)

// body returns a connector's JSON with a topic replacement that a shell would expand.
func body(escape string) string {
	return "{\n" + `"name": "loans",` + "\n" + `"config": {` + rewrite(connector, `"NAME": "VALUE",`+"\n") +
		`"` + replacement + `": "a.` + escape + `${routedByValue}"}}`
}

// variables returns Debezium Server's environment, in a format with the words NAME and VALUE.
func variables(format, dollars string) (out string) {
	for line := range strings.FieldsSeq(server + "debezium.source." + replacement + "=a." + dollars + "{routedByValue}") {
		name, value, _ := strings.Cut(line, "=")
		out += strings.NewReplacer("NAME", variableName(name), "VALUE", value).Replace(format)
	}
	return out
}

func TestConnectorForms(t *testing.T) {
	want := imported(t, body(""), "").Env()
	if !strings.Contains(want, "ROUTER_TOPIC=a.{aggregate_type}\n") {
		t.Fatal(want)
	}

	for name, text := range map[string]string{
		"curl":                 curl + "\\\r\n  -d '" + body("") + "'",
		"prompt":               "$ " + curl + "--data='" + body("") + "' | jq .",
		"attached option":      "docker exec connect " + curl + "-d'" + body("") + "'",
		"double quotes":        curl + `--json "` + strings.ReplaceAll(body(`\`), `"`, `\"`) + `"`,
		"copied from browser":  curl + "--data-raw $'" + strings.ReplaceAll(body(""), "\n", `\n`) + "'",
		"quoted document":      curl + "-d @- <<'END'\n" + body("") + "\nEND\n",
		"unquoted document":    "cat <<END | " + curl + "--data-binary @-\n" + body(`\`) + "\nEND",
		"command in a comment": "/*\n" + curl + "\n*/" + strings.Replace(body(""), "{", `{"env": "prod",`, 1),
		"echo":                 "echo '" + body("") + "' | " + curl + "-d @-",
		"script": "#!/bin/sh\n# Don't start early.\nuntil curl -sf localhost:8083; do sleep 1; done\n" +
			`curl -d '{"schema": "{}"}' localhost:8081/subjects/a/versions` + "\nresult=$(" + curl + "-d '" + body("") + "')",
		"HTTP": "@host = localhost\n### List\nGET http://{{host}}/connectors\n\n### Create\nPOST {{host}}/connectors HTTP/1.1\nAccept: */*\n\n" +
			strings.Replace(body(""), `"config": {`, `"config": {"tasks.max": {{tasks}},`, 1) + "\n\n> {% client.log(1) %}\n###\nDELETE /connectors/a",
		"expand=info": `{"loans": {"status": {}, "info": ` + body("") + `}, "config": {"info": {"config": {"connector.class": "S3Sink"}}},` +
			`"changes": {"info": {"config": {"connector.class": "PostgresConnector"}}}}`,
	} {
		if got := imported(t, text, "").Env(); got != want {
			t.Errorf("%s:\n%s\nwant\n%s", name, got, want)
		}
	}
}

func TestServerForms(t *testing.T) {
	properties := server + "debezium.source." + replacement + "=a.$${routedByValue}\n"
	want := imported(t, properties, "").Env()
	nested := strings.NewReplacer("debezium.source.transforms=r", "", "debezium.sink.type=kafka", "", "debezium.source.", "").Replace(properties)
	for name, text := range map[string]string{
		"environment file": "PATH=/bin\nTOKEN='" + secret + "\nDEBEZIUM_VERSION=3\n" + variables("NAME=VALUE # comment\r\n", "$$"),
		"quoted":           variables("NAME='VALUE'\n", "$$") + `DEBEZIUM_SOURCE_DATABASE_PASSWORD="` + secret + `"`,
		"exported":         variables("export NAME=VALUE\n", `\$\$`),
		"script":           "#!/bin/sh\n" + variables("export NAME='VALUE'\n", "$$") + "./run.sh",
		"overriding":       properties + "debezium.source.slot.name=other\n_PROD_DEBEZIUM_SOURCE_SLOT_NAME=debezium\nDEBEZIUM_SOURCE_SLOT_NAME=third",
		"docker run":       "docker run --rm -v data:/debezium/data \\\n" + variables(" -e 'NAME=VALUE' \\\n", "$$") + " debezium/server",
		"Compose mapping":  "services:\n  db: {environment: {A: b}}\n  server:\n    environment:\n" + variables("      NAME: VALUE\n", "$$$$"),
		"Compose list":     "services:\n  server:\n    environment:\n" + variables("    - NAME=VALUE\n", "$$$$"),
		"ConfigMap":        "kind: ConfigMap\ndata:\n" + variables("  NAME: VALUE\n", "$$"),
		"mounted file":     "kind: ConfigMap\ndata:\n  application.properties: |\n" + rewrite(properties, "    NAME=VALUE\n"),
		"Deployment": "kind: Deployment\nspec:\n template:\n  spec:\n   containers:\n   - env:\n" + variables("     - {name: NAME, value: 'VALUE'}\n", "$$$$") +
			"     - {name: DEBEZIUM_SOURCE_DATABASE_PASSWORD, valueFrom: {}}",
		"application.yaml": "debezium:\n  sink: {type: kafka}\n  source:\n    transforms: {~: [r]}\n" +
			rewrite(nested, "    NAME: VALUE\n"),
	} {
		if got := imported(t, text, "").Env(); got != want {
			t.Errorf("%s:\n%s\nwant\n%s", name, got, want)
		}
	}
}

func TestMSKConnect(t *testing.T) {
	described := `{"connectorName": "loans", "capacity": {}, "connectorConfiguration": {` + rewrite(source, `"NAME": "VALUE",`) + `},
		"kafkaCluster": {"apacheKafkaCluster": {"bootstrapServers": "localhost:9098"}},
		"kafkaClusterClientAuthentication": {"authenticationType": "IAM"}, "kafkaClusterEncryptionInTransit": {"encryptionType": "TLS"}`

	custom := described + `, "workerConfiguration": {"revision": 1}}`
	// The content is key.converter=JsonConverter and value.converter=JsonConverter.
	worker := `{"latestRevision": {"propertiesFileContent": "a2V5LmNvbnZlcnRlcj1Kc29uQ29udmVydGVyCnZhbHVlLmNvbnZlcnRlcj1Kc29uQ29udmVydGVyCg=="}}`
	for converter, r := range map[string]*Result{"string": imported(t, described+"}", ""), "json-schema-auto": imported(t, custom, worker)} {
		for _, line := range []string{
			"KAFKA_BROKERS=localhost:9098", "KAFKA_TLS=true", "KAFKA_SASL_MECHANISM=AWS_MSK_IAM", "ROUTER_VALUE_CONVERTER=" + converter,
		} {
			if !r.Identical() || !strings.Contains(r.Env(), line+"\n") {
				t.Errorf("want %s in\n%s%s", line, r.Env(), r.Report())
			}
		}
	}

	if r := imported(t, custom, ""); r.Identical() || !strings.Contains(r.Report(), "describe-worker-configuration") {
		t.Errorf("without the custom worker:\n%s", r.Report())
	}
}

func TestSubstitutionsAreRefusedAndNotExecuted(t *testing.T) {
	marker := filepath.Join(t.TempDir(), "executed")
	touch := "$(touch " + marker + ")"
	for _, text := range []string{
		curl + "-d @- <<END\n" + body("") + "\nEND",
		curl + "-d '" + strings.Replace(body(""), "a.$", `'"`+touch+`"'$`, 1) + "'",
		variables("NAME=VALUE\n", "$$") + "export DEBEZIUM_SOURCE_SLOT_NAME=" + touch,
		variables("NAME=VALUE\n", "$$") + "DEBEZIUM_SOURCE_SLOT_NAME=slot_$stage",
		"#!/bin/sh\n" + variables("export NAME='VALUE'\n", "$$") + "[ -n \"$1\" ] && export DEBEZIUM_SOURCE_PLUGIN_NAME=wal2json",
		"services:\n  server:\n    environment:\n" + variables("      NAME: VALUE\n", "$$"),
		"services:\n  server:\n    environment:\n" + variables("    - NAME=VALUE\n", "$$$$") + "    - DEBEZIUM_FORMAT_KEY",
	} {
		if r := imported(t, text, ""); r.Identical() || !strings.Contains(r.Report(), "contains a placeholder") {
			t.Errorf("%s\n%s", text, r.Report())
		}
	}

	if _, err := os.Stat(marker); err == nil {
		t.Error("the input was executed")
	}
}

func TestRevisionsOfAConnectorAreRefused(t *testing.T) {
	if r := imported(t, strings.Repeat(curl+"-d '"+body("")+"'\n", 2), ""); r.Identical() || !strings.Contains(r.Report(), "use slot debezium") {
		t.Error(r.Report())
	}
}

func TestIncompleteInputs(t *testing.T) {
	compose := "services:\n  server:\n    environment:\n" + variables("      NAME: VALUE\n", "$$$$")
	for _, c := range []struct{ text, want string }{
		{"# main\n" + `resource "aws_mskconnect_connector" "loans" {` + "\n}", "aws kafkaconnect describe-connector"},
		{`{"resource": {"kafka-connect_connector": {}}}`, "Terraform, which is not evaluated"},
		{curl + "-d @connector.json", "line 1: its body is in another file"},
		{"\nPOST http://localhost/connectors\n\n< ./connector.json", "line 2: its body is in another file"},
		{curl + `-d "$(cat a)"`, "is computed"},
		{"cat <<'END' | envsubst | " + curl + "-d @-\n" + body("") + "\nEND", "is computed"},
		{curl + "-d '" + body("") + "'\ncurl -XPATCH $URL/config -d '{}'", "changes only some properties"},
		{"\n" + curl + "-d '" + secret, "line 2: invalid shell script"},
		{curl + strings.Repeat("$(", maxScriptSize/2), "larger than 64 KiB"},
		{curl + "$((" + strings.Repeat("-+", maxScriptSize/2-100), "invalid shell script"},
		{"DEBEZIUM_SINK_TYPE=kafka\nexport A=b DEBEZIUM_FORMAT_KEY=json", "line 2: invalid variable"},
		{"DEBEZIUM_SINK_TYPE=kafka\nDEBEZIUM_FORMAT_KEY\u00a0=json", "line 2: invalid variable"},
		{server + "DEBEZIUM_FORMAT_KEY: json", "is written as a property"},
		{"DEBEZIUM_SOURCE_DATABASE_PASSWORD='" + secret + "\n'", "line 1: invalid variable"},
		{"DEBEZIUM_SINK_TYPE=kafka", "lacks debezium.source.connector.class"},
		{variables("NAME=VALUE\n", "$$") + "JAVA_OPTS=-Ddebezium.source.database.password=" + secret, "Java system properties"},
		{compose + "    volumes: ['./conf:/debezium/conf']", "also reads a configuration file"},
		{compose + "    env_file: more.env", "also reads a configuration file"},
		{"docker run -e DEBEZIUM_SINK_TYPE=kafka -v $PWD/config:/debezium/config server", "also reads a configuration file"},
	} {
		_, err := parseConfig("input", strings.NewReader(c.text))
		if err == nil || !strings.Contains(err.Error(), c.want) || strings.Contains(err.Error(), secret) {
			t.Errorf("%.60q: error %v, want %q", c.text, err, c.want)
		}
	}
}

func FuzzImport(f *testing.F) {
	for _, text := range []string{
		connector, server, curl + "-d '" + body("") + "'", "PUT /connectors/a/config\n\n" + body(""), variables("NAME='VALUE'\n", "$$"),
	} {
		f.Add(text)
	}
	f.Fuzz(func(t *testing.T, text string) {
		file, err := parseConfig("input", strings.NewReader(text))
		if err != nil {
			return
		}
		if r, err := translateFile(t.Context(), file, nil, nil); err == nil && r.Identical() == strings.HasPrefix(r.Env(), "# INCOMPLETE") {
			t.Errorf("the settings contradict the report:\n%s%s", r.Env(), r.Report())
		}
	})
}
