package events

import (
	"cmp"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"walrelay/test/harness"
	"walrelay/test/integration/fixture"
)

// language is a producer and a consumer in examples/. Dependencies are installed in a copy of it.
type language struct {
	name, drivers  string
	source         string   // the directory of its files, if that is not in examples/
	runtime        string   // must be on the PATH
	install        []string // runExample once in the copy, if downloads are allowed
	installed      string   // a file that install creates
	build          []string // runExample each time
	service        []string
	consumer       []string
	probe          []string // succeeds if the Kafka client, which the test does not install, is available
	client         string   // that client's name
	optional       bool     // a missing runtime does not fail CI
	lastHeaderOnly bool     // the client exposes only the last value of a repeated header
	terminated     int      // the consumer's exit code after SIGTERM
}

var languages = []language{
	{name: "python", drivers: "psycopg, confluent-kafka", runtime: "python3", installed: "venv/complete",
		install: []string{"sh", "-c", "python3 -m venv venv && venv/bin/pip install -q -r requirements.txt && touch venv/complete"},
		service: []string{"venv/bin/python", "service.py"}, consumer: []string{"venv/bin/python", "consumer.py"}},
	{name: "typescript", drivers: "pg, kafkajs", runtime: "node", installed: "node_modules/complete",
		install: []string{"sh", "-c", "npm install --silent && touch node_modules/complete"},
		service: []string{"node", "--import", "tsx", "service.ts"}, consumer: []string{"node", "--import", "tsx", "consumer.ts"}},
	{name: "java", drivers: "JDBC, kafka-clients", runtime: "mvn", installed: "lib/complete", terminated: 143,
		install: []string{"sh", "-c", "mvn -q -B dependency:copy-dependencies -DoutputDirectory=lib && touch lib/complete"},
		service: []string{"java", "-cp", "lib/*", "Service.java"}, consumer: []string{"java", "-cp", "lib/*", "Consumer.java"}},
	{name: "php", drivers: "PDO, rdkafka", runtime: "php", service: []string{"php", "service.php"}, consumer: []string{"php", "consumer.php"},
		probe: []string{"php", "-r", "exit(extension_loaded('rdkafka') ? 0 : 1);"}, client: "the extension rdkafka", lastHeaderOnly: true},
	{name: "ruby", drivers: "pg, rdkafka", runtime: "ruby", service: []string{"ruby", "service.rb"}, consumer: []string{"ruby", "consumer.rb"},
		probe: []string{"ruby", "-e", "require 'rdkafka'"}, client: "the gem rdkafka"},
	{name: "csharp", drivers: "Npgsql, Confluent.Kafka", runtime: "dotnet", optional: true, installed: "restored",
		install: []string{"sh", "-c", "dotnet restore Service.cs && dotnet restore Consumer.cs && touch restored"},
		build:   []string{"sh", "-c", "dotnet build --no-restore -v q Service.cs -o service && dotnet build --no-restore -v q Consumer.cs -o consumer"},
		service: []string{"dotnet", "service/Service.dll"}, consumer: []string{"dotnet", "consumer/Consumer.dll"}},
}

// prepare copies the example and installs what it needs, or skips the test and lists it as not run.
func (l language) prepare(t *testing.T) (folder string) {
	t.Helper()
	what := "the example in " + l.name
	if _, err := exec.LookPath(l.runtime); err != nil {
		if l.optional {
			harness.Optional(what, "no "+l.runtime+" on the PATH")
			t.SkipNow()
		}
		harness.Skip(t, what, "no "+l.runtime+" on the PATH")
	}

	cache, err := os.UserCacheDir()
	if err != nil {
		t.Fatal(err)
	}

	folder = filepath.Join(cache, "walrelay", "examples", l.name)
	if err := os.MkdirAll(folder, 0o755); err != nil {
		t.Fatal(err)
	}

	sources, err := filepath.Glob(cmp.Or(l.source, "../../../examples/"+l.name) + "/*.*")
	if err != nil || len(sources) == 0 {
		t.Fatalf("no sources: %v", err)
	}

	for _, source := range sources {
		text, err := os.ReadFile(source)
		if err == nil {
			err = os.WriteFile(filepath.Join(folder, filepath.Base(source)), text, 0o644)
		}
		if err != nil {
			t.Fatal(err)
		}
	}

	run := func(args []string) (out string, err error) {
		cmd := exec.CommandContext(fixture.Within(t, 2*fixture.Limit), args[0], args[1:]...)
		cmd.Dir = folder
		text, err := cmd.CombinedOutput()
		return strings.TrimSpace(string(text)), err
	}
	if _, err := os.Stat(filepath.Join(folder, l.installed)); err != nil && len(l.install) > 0 {
		if os.Getenv(harness.EnvFetch) == "" {
			harness.Skip(t, what, "its packages are not installed, and downloads are disabled (make test-examples enables them)")
		}
		if out, err := run(l.install); err != nil {
			t.Fatalf("install the packages of %s: %v\n%s", what, err, out)
		}
	}
	if len(l.build) > 0 {
		if out, err := run(l.build); err != nil {
			t.Fatalf("build %s: %v\n%s", what, err, out)
		}
	}
	return folder
}

// command returns shell arguments that run args in folder; fixture.Program cannot set a directory.
func (l language) command(folder string, args []string) []string {
	return append([]string{"-c", `cd "$0" && exec "$@"`, folder}, args...)
}
