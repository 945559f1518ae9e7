package deploy

import (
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

// TestDockerfile builds the Dockerfile with Buildah, which needs no daemon, and runs the image against
// real servers. It contacts no registry: this machine's Go installation stands in for the golang image.
func TestDockerfile(t *testing.T) {
	harness.Only(t, harness.Packaging)
	if _, err := exec.LookPath("buildah"); err != nil || os.Geteuid() != 0 {
		harness.Skip(t, "the build of the Dockerfile", "it needs buildah and root")
	}
	t.Parallel()
	storage := t.TempDir()
	b := buildah{"--root", filepath.Join(storage, "root"), "--runroot", filepath.Join(storage, "run"), "--storage-driver", "vfs"}

	output(t, "go", "mod", "download")
	output(t, "go", "-C", "../../packaging/tools", "tool", "-n", "go-licenses") // downloads its modules
	modules := filepath.Join(output(t, "go", "env", "GOMODCACHE"), "cache", "download")
	b.do(t, "build", "--isolation", "chroot", "--pull-never", "--format", "docker", "--from", b.baseImage(t),
		"--volume", output(t, "go", "env", "GOROOT")+":/usr/local/go:ro", "--volume", modules+":/modules:ro",
		"--volume", output(t, "go", "env", "GOCACHE")+":/go-build", // replaces the Dockerfile's cache, which is empty on a new machine
		"--build-arg", "VERSION=from-dockerfile", "--tag", "walrelay", "../..")

	container := b.do(t, "from", "--pull-never", "walrelay")
	notices := filepath.Join(b.do(t, "mount", container), "usr/share/doc/walrelay")
	for _, name := range []string{"LICENSE", "licences/go/LICENSE", "licences/github.com/twmb/franz-go/pkg/LICENSE"} {
		if info, err := os.Stat(filepath.Join(notices, name)); err != nil || info.Size() == 0 {
			t.Errorf("the image lacks %s: %v", name, err)
		}
	}

	// Buildah applies the image's user and environment, but not its entry point.
	config := func(field string) []string {
		return strings.Fields(b.do(t, "inspect", "--type", "image", "--format", "{{range .Docker.Config."+field+"}}{{.}} {{end}}", "walrelay"))
	}

	entry := config("Entrypoint")
	cmd := config("Cmd")
	health := config("Healthcheck.Test")[1:] // the first word is CMD

	run := func(t *testing.T, environ []string, command ...string) *fixture.Binary {
		args := slices.Concat(b, []string{"run", "--isolation", "chroot"})
		for _, variable := range environ {
			args = append(args, "--env", variable)
		}
		return fixture.Program(t, "buildah", nil, slices.Concat(args, []string{container, "--"}, command)...)
	}

	if version := run(t, nil, append(entry, "version")...); version.Code(t) != 0 || !strings.Contains(version.Log(), "from-dockerfile") {
		t.Errorf("the image does not report the version that it was built with: %s", version.Log())
	}

	if version := run(t, nil, "walrelay", "version"); version.Code(t) != 0 { // as kubectl exec runs it
		t.Errorf("the image's PATH lacks the program: %s", version.Log())
	}

	t.Run("relays", func(t *testing.T) {
		f := fixture.New(t)
		relay := run(t, append(f.Environ(), "HTTP_ADDR=127.0.0.1:0"), slices.Concat(entry, cmd)...).Ready(t)
		f.DB.Exec(t, "INSERT INTO outbox (aggregate_type, aggregate_id, event_type, payload) VALUES ('Order', '1', 'created', '{}')")
		f.Events(t, 1)
		f.Settled(t)
		if check := run(t, []string{"HTTP_ADDR=" + address.FindStringSubmatch(relay.Log())[1]}, health...); check.Code(t) != 0 {
			t.Errorf("the health check fails: %s", check.Log())
		}

		// Buildah kills the relay instead of forwarding SIGTERM, so the exit code is not the relay's.
		// TestImageRelays checks the graceful shutdown.
		relay.Terminate(t)
		relay.Code(t)
	})
}

// The Dockerfile's base image, which TestDockerfile replaces, has the Go version of go.mod's toolchain line.
func TestDockerfileGoVersion(t *testing.T) {
	version := regexp.MustCompile(`(?m)^toolchain go(\S+)`).FindStringSubmatch(read(t, "../../go.mod"))[1]
	if !strings.Contains(read(t, "../../Dockerfile"), " golang:"+version+"-") {
		t.Errorf("the Dockerfile does not build with golang:%s", version)
	}
}

// buildah holds the global options that select the test's private image storage.
type buildah []string

func (b buildah) do(t *testing.T, args ...string) string {
	t.Helper()
	return output(t, "buildah", slices.Concat(b, args)...)
}

// baseImage creates an image with what the build stage uses of the golang image, and returns its id.
// The build must mount Go at /usr/local/go and a module proxy's files at /modules.
func (b buildah) baseImage(t *testing.T) string {
	t.Helper()
	container := b.do(t, "from", "scratch")
	root := b.do(t, "mount", container)
	libraries := regexp.MustCompile(`/\S+`).FindAllString(output(t, "ldd", "/bin/sh"), -1)
	output(t, "cp", slices.Concat([]string{"--parents", "--dereference", "/bin/sh", "/etc/ssl/certs/ca-certificates.crt"}, libraries, []string{root})...)
	if err := os.Mkdir(filepath.Join(root, "tmp"), 0o777); err != nil {
		t.Fatal(err)
	}

	b.do(t, "config", "--env", "PATH=/usr/local/go/bin:/bin", "--env", "GOPATH=/go", "--env", "GOPROXY=file:///modules", "--env", "GOSUMDB=off",
		"--env", "GOTOOLCHAIN=local", container)
	return b.do(t, "commit", "--quiet", "--rm", container, "base")
}

// output runs a program and returns its trimmed standard output.
func output(t *testing.T, program string, args ...string) string {
	t.Helper()
	cmd := exec.CommandContext(t.Context(), program, args...)
	var stderr strings.Builder
	cmd.Stderr = &stderr
	stdout, err := cmd.Output()
	if err != nil {
		t.Fatalf("%s: %v\n%s%s", cmd, err, stdout, stderr.String())
	}
	return strings.TrimSpace(string(stdout))
}
