package install

import (
	"os"
	"path/filepath"
	"strings"
	"testing"

	"walrelay/test/harness"
	"walrelay/test/integration/fixture"
)

// service is a third-party program that imports package outbox.
const service = `package main

import (
	"context"
	"log"
	"os"

	"github.com/jackc/pgx/v5"

	"walrelay/outbox"
)

func main() {
	ctx := context.Background()
	conn, err := pgx.Connect(ctx, os.Getenv("DATABASE_URL"))
	if err != nil {
		log.Fatal(err)
	}
	appender, err := outbox.NewAppender(outbox.Config{})
	if err != nil {
		log.Fatal(err)
	}
	err = pgx.BeginFunc(ctx, conn, func(tx pgx.Tx) error {
		_, err := appender.Append(ctx, tx, outbox.Draft{AggregateType: "Order", AggregateID: "42", EventType: "created", Payload: "{}"})
		return err
	})
	if err != nil {
		log.Fatal(err)
	}
}
`

// The module path is not a URL, so importing it needs a replace directive. The steps follow
// docs/deploy/install.md.
func TestFromGitURL(t *testing.T) {
	harness.Only(t, harness.Packaging)
	f := fixture.New(t)
	environ, version := gitServer(t)
	dir := t.TempDir()
	bin := t.TempDir()
	environ = append(environ, "GOBIN="+bin)
	run := func(name string, args ...string) { t.Helper(); command(t, dir, environ, name, args...) }

	run("go", "mod", "init", "example.com/shop")
	// Reuse go.sum to avoid checksum database lookups.
	sums, err := os.ReadFile("../../go.sum")
	if err != nil {
		t.Fatal(err)
	}

	for name, content := range map[string]string{"main.go": service, "go.sum": string(sums)} {
		if err := os.WriteFile(filepath.Join(dir, name), []byte(content), 0o644); err != nil {
			t.Fatal(err)
		}
	}
	run("go", "mod", "edit", "-require", "walrelay@v0.0.0", "-replace", "walrelay="+repository+"@"+version)
	run("go", "get", "walrelay/outbox", "walrelay/cmd/walrelay")
	run("go", "install", "walrelay/cmd/walrelay")
	fixture.Contains(t, command(t, dir, nil, filepath.Join(bin, "walrelay"), "version"), "walrelay "+version+" ")

	relay := fixture.Program(t, filepath.Join(bin, "walrelay"), f.Environ(), "run").Ready(t)
	command(t, dir, append(environ, "DATABASE_URL="+f.DB.URL()), "go", "run", ".")
	f.Events(t, 1)
	relay.Stop(t)
}

// repository is the module's fictitious remote.
const repository = "git.example.com/team/walrelay.git"

// gitServer commits the working tree to a local repository and returns an environment that
// redirects git to it. The module cache is shared, so the version is unique and is removed from the
// cache afterwards.
func gitServer(t *testing.T) (environ []string, version string) {
	t.Helper()
	root, err := filepath.Abs("../..")
	if err != nil {
		t.Fatal(err)
	}

	dir := t.TempDir()
	bare := filepath.Join(dir, "walrelay.git")
	command(t, dir, nil, "git", "init", "--quiet", "--bare", bare)

	git := func(args ...string) string {
		t.Helper()
		return strings.TrimSpace(command(t, root, nil, "git", append([]string{"--git-dir", bare, "--work-tree", root,
			"-c", "user.name=test", "-c", "user.email=test@example.com"}, args...)...))
	}

	git("add", "--all")
	git("commit", "--quiet", "--no-gpg-sign", "--message", "walrelay")
	version = tag + "-t" + git("rev-parse", "HEAD")[:12]
	git("tag", version)

	config := filepath.Join(dir, "gitconfig")
	content := "[url \"file://" + bare + "\"]\n\tinsteadOf = https://" + strings.TrimSuffix(repository, ".git") + "\n[safe]\n\tdirectory = *\n"
	if err := os.WriteFile(config, []byte(content), 0o644); err != nil {
		t.Fatal(err)
	}

	modules := strings.TrimSpace(command(t, root, nil, "go", "env", "GOMODCACHE"))
	t.Cleanup(func() {
		left, err := filepath.Glob(filepath.Join(modules, "cache/download", repository, "@v", version+".*"))
		if err != nil {
			t.Error(err)
		}
		for _, path := range append(left, filepath.Join(modules, repository+"@"+version)) {
			if err := os.RemoveAll(path); err != nil {
				t.Error(err)
			}
		}
	})

	// With -trimpath, the build finds the dependencies in the cache that make has filled.
	// No cache has this version's packages, so spare the compiler their inlining, and the linker its debugging information.
	const flags = "-modcacherw -trimpath -gcflags=walrelay/...=-l -ldflags=-w"
	return []string{"GIT_CONFIG_GLOBAL=" + config, "GOPRIVATE=git.example.com", "GOFLAGS=" + flags}, version
}
