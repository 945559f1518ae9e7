// Package install publishes a release as its workflow does, installs walrelay from that release and from a
// git URL, and runs each installed binary.
package install

import (
	"crypto/sha256"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"runtime"
	"slices"
	"strings"
	"testing"

	"walrelay/test/harness"
	"walrelay/test/integration/fixture"
)

func TestMain(m *testing.M) { os.Exit(fixture.Run(m)) }

// command runs a command that must succeed and returns its output.
func command(t *testing.T, dir string, environ []string, name string, args ...string) string {
	t.Helper()
	cmd := exec.CommandContext(t.Context(), name, args...)
	cmd.Dir = dir
	cmd.Env = append(os.Environ(), environ...)
	out, err := cmd.CombinedOutput()
	if err != nil {
		t.Fatalf("%s %s: %v\n%s", name, strings.Join(args, " "), err, out)
	}
	return string(out)
}

func only(t *testing.T, pattern string) string {
	t.Helper()
	found, err := filepath.Glob(pattern)
	if err != nil || len(found) != 1 {
		t.Fatalf("%s: %v, %v", pattern, found, err)
	}
	return found[0]
}

// One build serves all subtests, because it is expensive.
func TestRelease(t *testing.T) {
	harness.Only(t, harness.Packaging)
	f := fixture.New(t)
	f.Consumer(t) // create the consumer now, so that it outlives the first subtest
	clone := taggedClone(t)
	dist := filepath.Join(clone, "dist")
	archiveOnly := os.Getenv(harness.EnvArchiveOnly) != ""
	if !archiveOnly && canPublish() {
		r := startRegistry(t)
		r.publish(t, clone, "ARGS=-targets linux/amd64,linux/arm64")
		t.Run("image", func(t *testing.T) { testImage(t, r, dist) })
		t.Run("chart", func(t *testing.T) { testChart(t, r, dist) })
	} else {
		if !archiveOnly {
			harness.Note("the image and the chart of a release", "it needs docker-registry, buildah, helm and root")
		}
		command(t, clone, nil, "make", "dist", "ARGS=-targets "+runtime.GOOS+"/"+runtime.GOARCH)
	}

	t.Run("checksums", func(t *testing.T) { testChecksums(t, dist) })
	t.Run("archive", func(t *testing.T) {
		dir := unpack(t, dist, runtime.GOOS, runtime.GOARCH)
		relays(t, f, 1, fixture.Program(t, filepath.Join(dir, "walrelay"), f.Environ(), "run"))
		for _, name := range []string{"LICENSE", "walrelay.1", "licences/go/LICENSE", "licences/github.com/twmb/franz-go/pkg/LICENSE"} {
			if _, err := os.Stat(filepath.Join(dir, name)); err != nil {
				t.Error(err)
			}
		}
		checkManual(t, filepath.Join(dir, "walrelay"), dir)
	})
	if archiveOnly {
		return
	}

	t.Run("deb", func(t *testing.T) {
		if _, err := exec.LookPath("dpkg"); err != nil || runtime.GOOS != "linux" {
			harness.Skip(t, "the .deb", "this machine has no dpkg")
		}
		testDeb(t, f, only(t, dist+"/*_"+runtime.GOARCH+".deb"))
	})
}

// checkManual checks that dir has every page to which a message of the program refers.
func checkManual(t *testing.T, program, dir string) {
	t.Helper()
	pages := regexp.MustCompile(`docs/[a-z/-]+\.md|CHANGELOG\.md|UPGRADING\.md`).FindAll(read(t, program), -1)
	if len(pages) == 0 {
		t.Fatal("the program refers to no page")
	}

	for _, page := range pages {
		if _, err := os.Stat(filepath.Join(dir, string(page))); err != nil {
			t.Error(err)
		}
	}
}

// unpack extracts the archive of a target, and returns its directory.
func unpack(t *testing.T, dist, system, arch string) string {
	t.Helper()
	dir := t.TempDir()
	command(t, dir, nil, "tar", "-xzf", filepath.Join(dist, "walrelay_"+number+"_"+system+"_"+arch+".tar.gz"), "--strip-components=1")
	return dir
}

func testChecksums(t *testing.T, dist string) {
	files, err := os.ReadDir(dist)
	if err != nil {
		t.Fatal(err)
	}

	sums := string(read(t, filepath.Join(dist, "checksums.txt")))
	for _, file := range files {
		name := file.Name()
		if !regexp.MustCompile(`^[\w.-]+$`).MatchString(name) {
			t.Errorf("GitHub would rename %s", name)
		}
		if name != "checksums.txt" {
			fixture.Contains(t, sums, fmt.Sprintf("%x  %s\n", sha256.Sum256(read(t, filepath.Join(dist, name))), name))
		}
	}
}

// relays commits one event and waits until Kafka has n in total.
func relays(t *testing.T, f *fixture.Fixture, n int, program *fixture.Binary) {
	t.Helper()
	program.Ready(t)
	fixture.Commit(t, f.Writer(t), fixture.Order("42"))
	f.Events(t, n)
	program.Stop(t)
}

func testDeb(t *testing.T, f *fixture.Fixture, deb string) {
	// A reproducible package has the same timestamp on every file.
	times := map[string]bool{}
	for line := range strings.Lines(command(t, ".", nil, "dpkg-deb", "--contents", deb)) {
		times[strings.Join(strings.Fields(line)[3:5], " ")] = true // the date and time columns
	}
	if len(times) != 1 {
		t.Errorf("the files have %d times, not the commit's alone", len(times))
	}

	root := t.TempDir()
	for _, dir := range []string{"updates", "info"} {
		if err := os.MkdirAll(filepath.Join(root, "var/lib/dpkg", dir), 0o755); err != nil {
			t.Fatal(err)
		}
	}

	if err := os.WriteFile(filepath.Join(root, "var/lib/dpkg/status"), nil, 0o644); err != nil {
		t.Fatal(err)
	}

	// The temporary root has no shell, so maintainer scripts run without chroot.
	dpkg := func(args ...string) {
		t.Helper()
		command(t, root, []string{"PATH=" + os.Getenv("PATH") + ":/usr/sbin:/sbin"}, "dpkg",
			append([]string{"--root=" + root, "--force-script-chrootless", "--force-not-root"}, args...)...)
	}

	dpkg("--path-include=/usr/share/doc/*", "--install", deb) // container images configure dpkg to omit that directory
	program := filepath.Join(root, "usr/bin/walrelay")
	settings := filepath.Join(root, "etc/walrelay/walrelay.env")
	verifyUnit(t, root)
	checkManual(t, program, filepath.Join(root, "usr/share/doc/walrelay"))

	// Uncomment every default to check that it parses, then append the test's settings.
	example, err := os.ReadFile(settings)
	if err != nil {
		t.Fatal(err)
	}

	edited := regexp.MustCompile(`(?m)^#([A-Z_]+=)`).ReplaceAllString(string(example), "$1")
	if !strings.Contains(edited, "\nLOG_LEVEL=info\n") {
		t.Fatalf("the example lacks a setting:\n%s", edited)
	}

	for _, variable := range f.Environ() {
		name, value, _ := strings.Cut(variable, "=")
		edited += name + "='" + value + "'\n"
	}
	if err := os.WriteFile(settings, []byte(edited), 0o600); err != nil {
		t.Fatal(err)
	}
	relays(t, f, 2, fixture.Program(t, "/bin/sh", nil, "-c", `set -a; . "$0"; exec "$1" run`, settings, program))

	for _, step := range [][]string{{"--install", deb}, {"--remove", "walrelay"}, {"--install", deb}} {
		dpkg(step...)
		if now, err := os.ReadFile(settings); err != nil || string(now) != edited {
			t.Errorf("dpkg %s has changed the environment file: %v", step[0], err)
		}
		if _, err := os.Stat(program); os.IsNotExist(err) != slices.Contains(step, "--remove") {
			t.Errorf("after dpkg %s: %v", step[0], err)
		}
	}
}

// verifyUnit runs systemd-analyze on the unit, with its paths moved under root.
func verifyUnit(t *testing.T, root string) {
	t.Helper()
	if _, err := exec.LookPath("systemd-analyze"); err != nil {
		harness.Note("the check of walrelay.service", "this machine has no systemd-analyze")
		return
	}

	unit, err := os.ReadFile(filepath.Join(root, "usr/lib/systemd/system/walrelay.service"))
	if err != nil {
		t.Fatal(err)
	}

	here := strings.NewReplacer("=/usr/", "="+root+"/usr/", "=/etc/", "="+root+"/etc/").Replace(string(unit))
	path := filepath.Join(t.TempDir(), "walrelay.service")
	if err := os.WriteFile(path, []byte(here), 0o644); err != nil {
		t.Fatal(err)
	}
	if output := command(t, root, nil, "systemd-analyze", "verify", "--man=no", path); strings.Contains(output, path) {
		t.Errorf("systemd-analyze: %s", output)
	}
}
