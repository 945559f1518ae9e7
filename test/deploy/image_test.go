package deploy

import (
	"encoding/json"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"

	"walrelay/test/harness"
	"walrelay/test/integration/fixture"
)

func TestMain(m *testing.M) {
	os.Setenv("CGO_ENABLED", "0") // as in the Dockerfile: the image has no libc
	os.Exit(fixture.Run(m))
}

// imageLimit bounds the peak resident memory of the image's process.
const imageLimit = 72 << 20

// image is the last stage of the Dockerfile.
type image struct {
	copies             [][2]string // source in the build stage, destination
	environ            []string
	user               string
	entry, cmd, health []string
}

func readImage(t *testing.T) (i image) {
	t.Helper()
	_, last, found := strings.Cut(read(t, "../../Dockerfile"), "\nFROM scratch\n")
	if !found {
		t.Fatal("the Dockerfile has no stage from scratch")
	}

	list := func(text string) (words []string) {
		if err := json.Unmarshal([]byte(text), &words); err != nil {
			t.Fatalf("%s: %v", text, err)
		}
		return words
	}

	for line := range strings.Lines(last) {
		instruction, rest, _ := strings.Cut(strings.TrimSpace(line), " ")
		switch instruction {
		case "COPY":
			words := strings.Fields(rest)
			i.copies = append(i.copies, [2]string{words[1], words[2]})
		case "ENV":
			i.environ = append(i.environ, rest)
		case "USER":
			i.user = rest
		case "ENTRYPOINT":
			i.entry = list(rest)
		case "CMD":
			i.cmd = list(rest)
		case "HEALTHCHECK":
			_, command, _ := strings.Cut(rest, " CMD ")
			i.health = list(command)
		case "EXPOSE", "#", "":
		default:
			t.Errorf("%s is not understood by this test", instruction)
		}
	}
	return i
}

// root builds the image's file system, using the binary under test.
func (i image) root(t *testing.T) string {
	t.Helper()
	root, err := os.MkdirTemp("", "image") // t.TempDir is not readable by other users
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { os.RemoveAll(root) })
	if err := os.Chmod(root, 0o755); err != nil {
		t.Fatal(err)
	}

	for _, c := range i.copies {
		from, to := c[0], filepath.Join(root, c[1])
		if strings.HasSuffix(c[1], "/") {
			to = filepath.Join(to, filepath.Base(from))
		}

		switch from {
		case "/notices": // the program does not read them, and TestDockerfile checks them
			continue
		case "/walrelay":
			from = fixture.Build(t)
		}

		content, err := os.ReadFile(from)
		if err != nil {
			harness.Skip(t, "the program from the image", err.Error())
		}
		if err := os.MkdirAll(filepath.Dir(to), 0o755); err != nil {
			t.Fatal(err)
		}
		if err := os.WriteFile(to, content, 0o755); err != nil {
			t.Fatal(err)
		}
	}
	return root
}

var address = regexp.MustCompile(`"http":"([^"]+)"`)

// To avoid needing a container engine, the test builds the image's file system from the Dockerfile
// and runs its command in a chroot, with the image's user and environment.
func TestImageRelays(t *testing.T) {
	harness.Only(t, harness.Packaging)
	chroot, err := exec.LookPath("chroot") // the image's PATH does not include it
	if err != nil || os.Geteuid() != 0 {
		harness.Skip(t, "the program from the image", "only root can change the root of a process")
	}

	i := readImage(t)
	root := i.root(t)
	f := fixture.New(t)
	inside := func(environ []string, command ...string) *fixture.Binary {
		return fixture.Program(t, chroot, environ, append([]string{"--userspec=" + i.user, root}, command...)...)
	}

	// The image's default port may be in use.
	environ := append(f.Environ(), i.environ...)
	environ = append(slices.DeleteFunc(environ, func(s string) bool { return strings.HasPrefix(s, "HTTP_ADDR=") }), "HTTP_ADDR=127.0.0.1:0")
	relay := inside(environ, append(i.entry, i.cmd...)...).Ready(t)
	f.DB.Exec(t, "INSERT INTO outbox (aggregate_type, aggregate_id, event_type, payload) VALUES ('Order', '1', 'created', '{}')")
	f.Events(t, 1)
	f.Settled(t)

	health := inside([]string{"HTTP_ADDR=" + address.FindStringSubmatch(relay.Log())[1]}, i.health...)
	if health.Code(t) != 0 {
		t.Errorf("the health check fails: %s", health.Log())
	}
	if peak := fixture.PeakMemory(relay.Pid()); peak == 0 || peak > imageLimit {
		t.Errorf("peak resident memory is %d bytes, want 1 to %d", peak, imageLimit)
	}
	relay.Stop(t)
}

// The build needs no file that .dockerignore excludes.
func TestBuildContextIsComplete(t *testing.T) {
	ignored := strings.Fields(read(t, "../../.dockerignore"))
	out, err := exec.CommandContext(t.Context(),
		"go", "list", "-deps", "-f", "{{if .Module}}{{if .Module.Main}}{{$d := .Dir}}{{range .GoFiles}}{{$d}}/{{.}}\n"+
			"{{end}}{{range .EmbedFiles}}{{$d}}/{{.}}\n{{end}}{{end}}{{end}}", "walrelay/cmd/walrelay").Output()
	if err != nil {
		t.Fatal(err)
	}

	top, err := filepath.Abs("../..")
	if err != nil {
		t.Fatal(err)
	}

	files := strings.Fields(string(out))
	if len(files) < 100 {
		t.Fatalf("only %d files are needed", len(files))
	}

	for _, path := range files {
		name := strings.TrimPrefix(path, top+"/")
		for _, pattern := range ignored {
			if matches, _ := filepath.Match(pattern, name); matches || strings.HasPrefix(name, pattern+"/") {
				t.Errorf("%s is needed, and .dockerignore leaves it out by %s", name, pattern)
			}
		}
	}
}
