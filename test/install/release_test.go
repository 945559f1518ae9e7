package install

import (
	"bytes"
	"debug/elf"
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"strings"
	"testing"
	"time"

	"go.yaml.in/yaml/v3"

	"walrelay/internal/version"
	"walrelay/test/harness"
	"walrelay/test/integration/fixture"
)

// The release under test is a prerelease, because packages spell its version differently.
const (
	number = version.Number + "-rc.1"
	tag    = "v" + number
)

// machines are the architectures of the image.
var machines = map[string]elf.Machine{"amd64": elf.EM_X86_64, "arm64": elf.EM_AARCH64}

// taggedClone commits the working tree to a new repository, tags it, and returns its path. Compiling the relay for
// a second architecture takes minutes, so in the clone, cmd/walrelay is an empty program for all but this machine's.
func taggedClone(t *testing.T) string {
	t.Helper()
	clone := t.TempDir()
	git(t, clone, "init", "--quiet")
	git(t, "../..", "--git-dir", filepath.Join(clone, ".git"), "--work-tree", ".", "add", "--all")
	git(t, clone, "checkout-index", "--all")
	sources, err := filepath.Glob(filepath.Join(clone, "cmd/walrelay/*.go"))
	if err != nil {
		t.Fatal(err)
	}

	for _, source := range sources {
		if strings.HasSuffix(source, "_test.go") {
			continue
		}
		if err := os.Rename(source, strings.TrimSuffix(source, ".go")+"_"+runtime.GOARCH+".go"); err != nil {
			t.Fatal(err)
		}
	}

	write(t, filepath.Join(clone, "cmd/walrelay/empty.go"), "//go:build !"+runtime.GOARCH+"\n\npackage main\n\nfunc main() {}\n")
	git(t, clone, "add", "--all")
	git(t, clone, "commit", "--quiet", "--no-gpg-sign", "--message", "walrelay")
	git(t, clone, "tag", "--no-sign", tag)
	return clone
}

func git(t *testing.T, dir string, args ...string) {
	t.Helper()
	command(t, dir, nil, "git", append([]string{"-c", "user.name=test", "-c", "user.email=test@example.com"}, args...)...)
}

func write(t *testing.T, path, text string) string {
	t.Helper()
	if err := os.WriteFile(path, []byte(text), 0o644); err != nil {
		t.Fatal(err)
	}
	return path
}

func read(t *testing.T, path string) []byte {
	t.Helper()
	content, err := os.ReadFile(path)
	if err != nil {
		t.Fatal(err)
	}
	return content
}

// canPublish reports whether this machine can run a registry, push to it and run the image.
func canPublish() bool {
	for _, program := range []string{"docker-registry", "buildah", "helm"} {
		if _, err := exec.LookPath(program); err != nil {
			return false
		}
	}
	return os.Geteuid() == 0
}

// registry is a container registry on loopback that requires TLS and a password, as a hosted one does.
type registry struct {
	addr string
	ca   string // file
}

const (
	registryUser     = "releaser"
	registryPassword = "secret"
	registryBcrypt   = "$2y$04$walrelaywalrelaywalreemHmYBDy7LjQJ9HsLMwnNV3lH7.KNKz."
)

func startRegistry(t *testing.T) registry {
	t.Helper()
	dir := t.TempDir()
	ca := harness.NewAuthority(t, "registry")
	certificate := ca.Issue(t, "registry", time.Now().Add(24*time.Hour), "127.0.0.1")
	config := write(t, filepath.Join(dir, "config.yml"), `version: 0.1
storage: {filesystem: {rootdirectory: "`+dir+`"}}
auth: {htpasswd: {realm: test, path: "`+write(t, filepath.Join(dir, "htpasswd"), registryUser+":"+registryBcrypt)+`"}}
http: {addr: "127.0.0.1:0", tls: {certificate: "`+certificate.CertFile+`", key: "`+certificate.KeyFile+`"}}
`)

	server := fixture.Program(t, "docker-registry", nil, "serve", config)
	r := registry{ca: ca.File}
	fixture.Await(t, "the registry listens", func() (listens bool) {
		_, rest, _ := strings.Cut(server.Log(), "listening on ")
		r.addr, _, listens = strings.Cut(rest, ", tls")
		return listens
	})
	return r
}

// client returns the environment of a machine that has no images and has not logged in.
func (r registry) client(t *testing.T) []string {
	t.Helper()
	dir := t.TempDir()
	storage := write(t, filepath.Join(dir, "storage.conf"), "[storage]\ndriver = 'vfs'\ngraphroot = '"+dir+"/root'\nrunroot = '"+dir+"/run'\n")
	logins := write(t, filepath.Join(dir, "auth.json"), "{}")
	return []string{"SSL_CERT_FILE=" + r.ca, "CONTAINERS_STORAGE_CONF=" + storage, "REGISTRY_AUTH_FILE=" + logins,
		"DOCKER_CONFIG=" + dir, "HELM_CONFIG_HOME=" + dir, "HELM_CACHE_HOME=" + dir}
}

// publish runs the workflow's step with make release, as a runner does for the repository Team/WalRelay.
func (r registry) publish(t *testing.T, clone string, environ ...string) {
	t.Helper()
	for _, s := range readWorkflow(t, "push.yml").Jobs["release"].Steps {
		if s.ID == "publish" {
			environ = append(environ, "REGISTRY="+r.addr, "TOKEN="+registryPassword, "GITHUB_ACTOR="+registryUser,
				"GITHUB_REPOSITORY=Team/WalRelay", "GITHUB_REF_NAME="+tag)
			// Go may have to download the tools, so it keeps the system's CA certificates.
			command(t, clone, append(append(r.client(t), "SSL_CERT_DIR=/etc/ssl/certs"), environ...), "bash", "-e", "-c", s.Run)
			return
		}
	}
	t.Fatal("the job release has no step publish")
}

// published returns what the release notes give as the name of the image or the chart.
func published(t *testing.T, dist, what string) string {
	t.Helper()
	_, rest, _ := strings.Cut(string(read(t, filepath.Join(dist, "release-notes.md"))), "- "+what+": `")
	name, _, found := strings.Cut(rest, "`")
	if !found {
		t.Fatalf("the release notes have no item %q", what)
	}
	return name
}

func testImage(t *testing.T, r registry, dist string) {
	image := published(t, dist, "Image")
	if want := r.addr + "/team/walrelay:" + number; image != want {
		t.Fatalf("the image is %s, want %s", image, want)
	}

	for arch, machine := range machines {
		client := r.client(t)
		buildah := func(args ...string) string {
			t.Helper()
			return strings.TrimSpace(command(t, ".", client, "buildah", args...))
		}

		buildah("from", "--quiet", "--name", arch, "--platform", "linux/"+arch, "--creds", registryUser+":"+registryPassword, image)
		config := buildah("inspect", "--format", "{{.Docker.Architecture}} {{with .Docker.Config}}{{.User}} {{.Entrypoint}} {{.Healthcheck.Test}}{{end}}", arch)
		if want := arch + " 65532:65532 [/walrelay] [CMD /walrelay healthcheck]"; config != want {
			t.Errorf("the image has the configuration %q, want %q", config, want)
		}

		root := buildah("mount", arch)
		if !bytes.Contains(read(t, filepath.Join(root, "etc/ssl/certs/ca-certificates.crt")), []byte("BEGIN CERTIFICATE")) {
			t.Errorf("the image for %s has no CA certificates", arch)
		}

		archive := unpack(t, dist, "linux", arch)
		for _, name := range []string{"LICENSE", "licences"} {
			command(t, ".", nil, "diff", "-r", filepath.Join(archive, name), filepath.Join(root, "usr/share/doc/walrelay", name))
		}

		binary := read(t, filepath.Join(root, "walrelay"))
		if file, err := elf.NewFile(bytes.NewReader(binary)); err != nil || file.Machine != machine {
			t.Errorf("the image for %s has a binary for another machine: %v", arch, err)
		}
		if !bytes.Equal(binary, read(t, filepath.Join(archive, "walrelay"))) {
			t.Errorf("the image and the archive for %s have different binaries", arch)
		}
		if arch == runtime.GOARCH {
			fixture.Contains(t, buildah("run", "--isolation", "chroot", arch, "--", "/walrelay", "version"), "walrelay "+tag+" ")
		}
	}
}

func testChart(t *testing.T, r registry, dist string) {
	dir := t.TempDir()
	client := r.client(t)
	pull := []string{"pull", "--username", registryUser, "--password", registryPassword}
	command(t, dir, client, "helm", append(pull, strings.Fields(published(t, dist, "Helm chart"))...)...)
	chart := only(t, dir+"/*.tgz")
	if !bytes.Equal(read(t, chart), read(t, filepath.Join(dist, "walrelay-"+number+".tgz"))) {
		t.Error("the registry and the release have different charts")
	}

	var deployment struct {
		Spec struct {
			Template struct {
				Spec struct{ Containers []struct{ Image string } }
			}
		}
	}

	rendered := command(t, dir, client, "helm", "template", "walrelay", chart, "--show-only", "templates/deployment.yaml",
		"--set", "env.KAFKA_BROKERS=kafka:9092,secrets.DATABASE_URL.name=walrelay,secrets.DATABASE_URL.key=url")
	if err := yaml.Unmarshal([]byte(rendered), &deployment); err != nil {
		t.Fatal(err)
	}
	if containers := deployment.Spec.Template.Spec.Containers; len(containers) != 1 || containers[0].Image != published(t, dist, "Image") {
		t.Errorf("the chart runs %v, not the release's image", containers)
	}
}
