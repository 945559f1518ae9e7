package main

import (
	"bytes"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"time"

	"golang.org/x/mod/module"
	"golang.org/x/mod/semver"

	"walrelay/internal/version"
)

// dirty ends the version of a working tree with uncommitted changes.
const dirty = "+dirty"

// release is the commit that is packaged.
type release struct {
	version string    // of the packages: the tag, or else one that sorts by the commit's time, perhaps followed by dirty
	printed string    // by the program
	time    time.Time // commit time, used for every packaged file
}

func describe() (release, error) {
	commit, err := output(".", "git", "log", "-1", "--format=%H %cI")
	if err != nil {
		return release{}, fmt.Errorf("determine the version (requires a git clone): %w", err)
	}

	hash, when, _ := strings.Cut(commit, " ")
	at, err := time.Parse(time.RFC3339, when)
	if err != nil {
		return release{}, fmt.Errorf("read the time of commit %s: %w", hash, err)
	}

	changed, err := output(".", "git", "status", "--porcelain")
	if err != nil {
		return release{}, err
	}

	r := release{time: at.UTC(), printed: version.Development(hash, changed != "")}
	r.version = fmt.Sprintf("v%s.%s.g%s", version.Dev, r.time.Format(module.PseudoVersionTimestampFormat), hash[:12])
	if changed != "" {
		r.version += dirty
		return r, nil
	}

	tag, err := output(".", "git", "describe", "--tags", "--exact-match", "--match", "v"+version.Number, "--match", "v"+version.Number+"-*")
	if err == nil { // it fails for a commit without such a tag
		r.version = tag
		r.printed = tag
	}
	return r, nil
}

// describeTag is describe for a release. It takes the tag, because a commit can have several.
func describeTag(tag string) (release, error) {
	// Canonical removes a suffix such as +build, which the tag of an image cannot have.
	if !semver.IsValid(tag) || semver.Canonical(tag) != tag {
		return release{}, fmt.Errorf("tag %q is not a version such as v1.2.3 or v1.2.3-rc.1", tag)
	}

	if strings.TrimSuffix(tag, semver.Prerelease(tag)) != "v"+version.Number {
		return release{}, fmt.Errorf("tag %s does not name the version of the source, %s: correct the tag or internal/version", tag, version.Number)
	}

	r, err := describe()
	if err != nil {
		return release{}, err
	}

	found, err := output(".", "git", "tag", "--points-at", "HEAD", "--list", tag)
	switch {
	case err != nil:
		return release{}, err
	case found == "":
		return release{}, fmt.Errorf("the current commit does not have the tag %s: create the tag, or check it out", tag)
	case strings.HasSuffix(r.version, dirty):
		return release{}, errors.New("the working tree has uncommitted changes: release from a clean checkout")
	}

	r.version = tag
	r.printed = tag
	return r, nil
}

// number returns the version without its "v", as it appears in the names of archives, images and charts.
func (r release) number() string { return strings.TrimPrefix(r.version, "v") }

// build compiles a static binary without local paths, as "make build" does.
func (r release) build(target, path string) error {
	system, arch, ok := strings.Cut(target, "/")
	if !ok {
		return fmt.Errorf("invalid target %q: use os/architecture, such as linux/amd64", target)
	}

	path, err := filepath.Abs(path)
	if err != nil {
		return err
	}

	cmd := exec.Command("go", "build", "-trimpath", "-buildvcs=false", "-ldflags", "-s -w -X main.version="+r.printed, "-o", path, "./cmd/walrelay")
	cmd.Env = append(os.Environ(), "CGO_ENABLED=0", "GOOS="+system, "GOARCH="+arch)
	return quiet(cmd)
}

// tool returns the path of a program from the tools module, building it if necessary.
func tool(name string) (string, error) {
	return output("packaging/tools", "go", "tool", "-n", name)
}

// output returns a command's output without the final newline.
func output(dir, name string, args ...string) (string, error) {
	cmd := exec.Command(name, args...)
	var stdout bytes.Buffer
	cmd.Dir = dir
	cmd.Stdout = &stdout
	err := quiet(cmd)
	return strings.TrimSpace(stdout.String()), err
}

// quiet runs a command and shows its output only if it fails.
func quiet(cmd *exec.Cmd) error {
	var captured bytes.Buffer
	cmd.Stderr = &captured
	if cmd.Stdout == nil {
		cmd.Stdout = &captured
	}

	if err := cmd.Run(); err != nil {
		return fmt.Errorf("%s: %w\n%s", strings.Join(cmd.Args, " "), err, bytes.TrimSpace(captured.Bytes()))
	}
	return nil
}

func copyFile(from, to string) error {
	content, err := os.ReadFile(from)
	if err != nil {
		return err
	}
	return os.WriteFile(to, content, 0o644)
}
