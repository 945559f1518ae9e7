//go:build unix

package docs

import (
	"fmt"
	"os/exec"
	"strings"
	"testing"

	"go.yaml.in/yaml/v3"

	"walrelay/test/harness"
	"walrelay/test/integration/fixture"
)

const developmentPage = "docs/deploy/development-and-tests.md"

// blocks returns the contents of a page's code blocks with the given tag, of which there must be n.
func blocks(t *testing.T, page, tag string, n int) (found []string) {
	t.Helper()
	for _, block := range fenced.FindAllString(read(t, page), -1) {
		if content, tagged := strings.CutPrefix(block, "```"+tag+"\n"); tagged {
			found = append(found, strings.TrimSuffix(content, "```"))
		}
	}
	if len(found) != n {
		t.Fatalf("%s has %d blocks with the tag %q, and the test knows %d", page, len(found), tag, n)
	}
	return found
}

type composeService struct {
	Command     []string
	Environment map[string]string
	Healthcheck struct{ Test []string }
}

func composeServices(t *testing.T, text string) map[string]composeService {
	t.Helper()
	var file struct{ Services map[string]composeService }
	if err := yaml.Unmarshal([]byte(text), &file); err != nil {
		t.Fatal(err)
	}
	return file.Services
}

func TestComposeFilesUseTheGuidesTopics(t *testing.T) {
	guide := read(t, "docs/guide/first-event.md")
	for file, text := range map[string]string{"deploy/compose.yaml": read(t, "deploy/compose.yaml"), developmentPage: blocks(t, developmentPage, "yaml", 1)[0]} {
		for _, name := range []string{"ROUTER_SERVICE", "ROUTER_TOPIC"} {
			if value := composeServices(t, text)["relay"].Environment[name]; !strings.Contains(guide, "\n"+name+"="+value+"\n") {
				t.Errorf("%s has %s=%s, unlike the guide", file, name, value)
			}
		}
	}
}

func TestEmbeddingPageShowsTheTestedProgram(t *testing.T) {
	const page, program = "docs/events/go.md", "examples/go/embedded/main.go"
	_, run, found := strings.Cut(read(t, program), "\nfunc run(")
	if !found || !strings.Contains(read(t, page), "```go\nfunc run("+run+"```\n") {
		t.Errorf("%s does not show the function run of %s", page, program)
	}
}

// go doc does not print Example functions, so each package comment quotes one.
func TestPackageCommentsShowCodeThatCompiles(t *testing.T) {
	for file, example := range map[string]string{
		"outbox/event.go":   "outbox/example_test.go",
		"inbox/inbox.go":    "inbox/example_test.go",
		"relay/doc.go":      "relay/example_test.go",
		"runner/options.go": "examples/go/embedded/main.go",
	} {
		comment, _, _ := strings.Cut(read(t, file), "\npackage ")
		if !strings.Contains(comment, "//\t") {
			t.Errorf("the package comment in %s has no example", file)
		}

		for line := range strings.Lines(comment) {
			code, isCode := strings.CutPrefix(line, "//\t")
			code = strings.TrimPrefix(strings.TrimSpace(code), "err = ")
			if isCode && !strings.Contains(read(t, example), code) {
				t.Errorf("%s shows %q, which is not in %s", file, code, example)
			}
		}
	}
}

// The services of the page's Compose file run as local processes.
func TestDevelopmentPage(t *testing.T) {
	if testing.Short() {
		t.Skip("needs servers: not with -short")
	}
	if _, err := exec.LookPath("psql"); err != nil {
		harness.Skip(t, "the commands of "+developmentPage, "psql is not on the PATH")
	}

	f := fixture.New(t, fixture.Bare(), fixture.Superuser())
	services := composeServices(t, blocks(t, developmentPage, "yaml", 1)[0])
	commands := blocks(t, developmentPage, "sh", 3)
	wait := commands[0]
	reset := commands[1]
	drop := commands[2]
	toTest := strings.NewReplacer("postgres://postgres:secret@postgres:5432/shop", f.DB.URL(), "kafka:29092", f.Kafka.Brokers(),
		"ROUTER_SERVICE=shop", "ROUTER_SERVICE="+f.Service, "database shop", "database "+f.DB.Name, `"shop"`, `"`+f.DB.Name+`"`)

	environ := func(service string) []string {
		all := []string{"ADMIN=" + f.DB.URL(), "HTTP_ADDR=" + anyPort, "LOG_FORMAT=json", "REPLICATION_SLOT=" + f.Slot}
		for name, value := range services[service].Environment {
			all = append(all, toTest.Replace(name+"="+value))
		}
		return all
	}

	// run fails the test unless the script succeeds, or fails with the given message.
	run := func(script, message string) {
		t.Helper()
		output, err := runScript(t, t.TempDir(), "set -e\n"+toTest.Replace(script), environ("relay")...)
		if (err != nil) != (message != "") || !strings.Contains(output, toTest.Replace(message)) {
			t.Fatalf("the result is %v, want %q:\n%s%s", err, message, script, output)
		}
	}

	startRelay := func() *fixture.Binary {
		relay := fixture.Command(t, environ("relay"), "run").Ready(t)
		check := fixture.Command(t, append(environ("relay"), "HTTP_ADDR="+relay.Addr(t)), services["relay"].Healthcheck.Test[2:]...)
		if check.Code(t) != 0 {
			t.Fatal("the health check of a ready relay has failed")
		}
		return relay
	}

	insert := func(payload string) {
		f.DB.Exec(t, "INSERT INTO outbox (aggregate_type, aggregate_id, event_type, payload) VALUES ('Order', '41', 'OrderCreated', "+payload+")")
	}

	published := 0
	publish := func() {
		t.Helper()
		published++
		insert(fmt.Sprintf("'%d'", published))
		run(wait, "")
		// ReadAll does not wait for further records.
		if records := f.ReadAll(t); len(records) != published || records[published-1].Topic != f.Service+".order" {
			t.Fatalf("after the wait, Kafka has %d records, want %d in the guide's topic", len(records), published)
		}
	}

	if fixture.Command(t, environ("migrate"), services["migrate"].Command...).Code(t) != 0 {
		t.Fatal("the service migrate has failed")
	}
	relay := startRelay()
	publish()
	run(reset, "")

	insert("to_jsonb(repeat('x', 2000000))")
	insert("'\"blocked\"'")
	run(wait, "an event was not published")
	run(reset, "")
	if rows := f.DB.Text(t, "SELECT count(*) FROM outbox"); rows != "0" {
		t.Errorf("%s rows remain after the reset", rows)
	}
	publish()

	fixture.Await(t, "the relay to stream", func() bool { return relay.Status(t).Phase == "streaming" })
	run(drop, blocks(t, developmentPage, "text", 1)[0])
	relay.Stop(t)
	f.DB.Eventually(fixture.Within(t, fixture.Limit), t, "f", "SELECT active FROM pg_replication_slots WHERE slot_name = '"+f.Slot+"'")

	run(drop, "")
	if slots := f.DB.Text(t, "SELECT count(*) FROM pg_replication_slots WHERE slot_name = '"+f.Slot+"'"); slots != "0" {
		t.Error("the slot has outlived its database")
	}
	relay = startRelay()
	publish()
	relay.Stop(t)
}
