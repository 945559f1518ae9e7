package frameworks

import (
	"crypto/sha256"
	"fmt"
	"io"
	"maps"
	"net/url"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"walrelay/internal/localdev"
	"walrelay/internal/localdev/child"
	"walrelay/test/harness"
	"walrelay/test/harness/logcheck"
	"walrelay/test/integration/fixture"
)

// commandLimit allows for a download, or for the start of Spring Boot on a busy machine.
const commandLimit = 5 * time.Minute

// stack says how to run a project of testdata. Its commands are for a shell, with the libraries in $LIBRARIES.
type stack struct {
	heading, project string
	probe            string // succeeds if the language's tools are installed
	manifest         string // the file that pins the libraries
	install          string // downloads them
	edits            []edit
	commands         *strings.Replacer // if set, it changes the commands of the first block
	build            string
	migrate          string // empty if the service migrates when it starts

	// serve prints "service ready". For each line "ORDER STATUS" of its input, it then changes that order in a new
	// thread, and prints "committed STATUS".
	serve string
}

// edit replaces a text in a project's files.
type edit struct{ old, new string }

// with returns a variant of the stack.
func (s stack) with(edits ...edit) stack {
	s.edits = slices.Concat(s.edits, edits)
	return s
}

// project is a copy of a stack's project, with an empty database.
type project struct {
	*fixture.Fixture
	stack
	recipe         recipe
	dir            string
	environ        []string
	owner, service string // the roles of the migration tool and of the application
}

func newProject(t *testing.T, s stack) *project {
	t.Helper()
	harness.Only(t, harness.Frameworks)
	if out, err := exec.CommandContext(t.Context(), "sh", "-c", s.probe).CombinedOutput(); err != nil {
		harness.Skip(t, "the recipe for "+s.heading, fmt.Sprintf("%s: %v: %.200s", s.probe, err, out))
	}

	f := fixture.New(t, fixture.Bare(), fixture.Set("RELAY_MODE", "polling"), fixture.Set("ROUTER_TOPIC", "{service}.{aggregate}"))
	p := &project{Fixture: f, stack: s, recipe: readRecipe(t, s.heading), dir: t.TempDir(), owner: f.DB.Name + "_owner", service: f.DB.Name + "_service"}
	f.DB.Exec(t, fmt.Sprintf(`CREATE ROLE %s LOGIN CREATEDB; CREATE ROLE %s LOGIN;
		GRANT CREATE ON DATABASE %s TO %[1]s; GRANT CREATE ON SCHEMA public TO %[1]s`, p.owner, p.service, f.DB.Name))
	server, err := url.Parse(f.DB.URL())
	if err != nil {
		t.Fatal(err)
	}

	p.environ = append(os.Environ(), "PGHOST="+server.Hostname(), "PGPORT="+server.Port(), "PGDATABASE="+f.DB.Name, "OWNER="+p.owner,
		"ADMIN=postgres://"+p.owner+"@"+server.Host+"/"+f.DB.Name, "REPLICATION_PUBLICATION="+f.DB.Name, "PYTHONUNBUFFERED=1")

	// Other settings of the harness are not for the page's commands.
	p.environ = slices.DeleteFunc(p.environ, func(v string) bool { return strings.HasPrefix(v, "DATABASE_URL=") })
	p.writeFiles(t)
	p.installLibraries(t)
	commands := p.recipe.blocks[0]
	if s.commands != nil {
		commands = s.commands.Replace(commands)
	}
	p.run(t, p.owner, commands+s.build)
	return p
}

func (p *project) writeFiles(t *testing.T) {
	t.Helper()
	files := p.recipe.render(t, p.project)
	for _, e := range p.edits {
		before := maps.Clone(files)
		for path, text := range files {
			files[path] = strings.ReplaceAll(text, e.old, e.new)
		}
		if maps.Equal(files, before) {
			t.Fatalf("no file of the project contains %q", e.old)
		}
	}

	// All tests share a broker.
	unique := strings.NewReplacer("localhost:9092", p.Kafka.Brokers(), `"shop.order`, `"`+p.Service+".order",
		`groupId = "billing`, `groupId = "`+p.Service, `"group.id": "billing`, `"group.id": "`+p.Service, `Consumer: "billing`, `Consumer: "`+p.Service)
	for path, text := range files {
		path = filepath.Join(p.dir, path)
		if err := os.MkdirAll(filepath.Dir(path), 0o755); err != nil {
			t.Fatal(err)
		}
		if err := os.WriteFile(path, []byte(unique.Replace(text)), 0o644); err != nil {
			t.Fatal(err)
		}
	}
}

// installLibraries downloads the libraries once for each version of the manifest.
func (p *project) installLibraries(t *testing.T) {
	t.Helper()
	if p.install == "" {
		return
	}

	cache, err := localdev.CacheFolder(localdev.Config{Cache: os.Getenv("WALRELAY_CACHE")})
	if err != nil {
		t.Fatal(err)
	}

	name := fmt.Sprintf("%s-%.6x", p.project, sha256.Sum256([]byte(read(t, filepath.Join(p.dir, p.manifest)))))
	libraries := filepath.Join(cache, name)
	p.environ = append(p.environ, "LIBRARIES="+libraries, "MANIFEST="+p.manifest)
	unlock, err := localdev.LockFile(t.Context(), filepath.Join(cache, ".lock-"+name))
	if err != nil {
		t.Fatal(err)
	}
	defer unlock()
	if _, err := os.Stat(filepath.Join(libraries, "complete")); err == nil {
		return
	}
	if os.Getenv(harness.EnvFetch) == "" {
		harness.Skip(t, "the recipe for "+p.heading, "its libraries are not installed, and downloads are disabled (make test-frameworks enables them)")
	}
	p.run(t, p.owner, `mkdir -p "$LIBRARIES"; `+p.install+`; touch "$LIBRARIES/complete"`)
}

// process is a running command of a project.
type process struct {
	*child.Process
	input io.Writer
	log   *fixture.Log
}

// start runs a script in the project, connected to the database as role.
func (p *project) start(t *testing.T, role, script string) *process {
	t.Helper()
	cmd := exec.Command("sh", "-ec", `walrelay() { "$0" "$@"; }; `+script, fixture.Build(t))
	log := &fixture.Log{}
	cmd.Dir = p.dir
	cmd.Env = append(slices.Clip(p.environ), "PGUSER="+role)
	cmd.Stdout = log
	cmd.Stderr = log
	input, err := cmd.StdinPipe()
	if err != nil {
		t.Fatal(err)
	}

	started, err := child.Start(cmd, nil, syscall.SIGKILL)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		if err := started.Kill(); err != nil {
			t.Error(err)
		}

		output := log.String()
		logcheck.NoSQLErrors(t, output)
		if t.Failed() {
			t.Logf("the output of %s:\n%.30000s", script, output)
		}
	})
	return &process{started, input, log}
}

// wait returns the output and the result of a process that ends by itself.
func (p *process) wait(t *testing.T) (string, error) {
	t.Helper()
	if err := p.Wait(fixture.Within(t, commandLimit)); err != nil {
		t.Fatal(err)
	}
	return p.log.String(), p.Err()
}

// await waits until the process has printed text.
func (p *process) await(t *testing.T, text string) {
	t.Helper()
	ctx := fixture.Within(t, commandLimit)
	for running := true; !strings.Contains(p.log.String(), text); running = p.Running() {
		if !running || ctx.Err() != nil {
			t.Fatalf("the process has not printed %q", text)
		}
		time.Sleep(50 * time.Millisecond)
	}
}

// run returns the output of a script that must succeed.
func (p *project) run(t *testing.T, role, script string) string {
	t.Helper()
	output, err := p.start(t, role, script).wait(t)
	if err != nil {
		t.Fatalf("%s: %v", script, err)
	}
	return output
}

// fails checks that a script fails, and prints each of the messages.
func (p *project) fails(t *testing.T, role, script string, messages ...string) {
	t.Helper()
	output, err := p.start(t, role, script).wait(t)
	if err == nil {
		t.Fatalf("%s has succeeded", script)
	}
	fixture.Contains(t, output, messages...)
}

// expect checks the result of a query.
func (p *project) expect(t *testing.T, want, query string) {
	t.Helper()
	if got := p.DB.Text(t, query); got != want {
		t.Errorf("%s: got %q, want %q", query, got, want)
	}
}
