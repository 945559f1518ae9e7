package main

import (
	"os"
	"strings"
	"testing"

	"golang.org/x/mod/semver"

	"walrelay/internal/version"
)

// newRepository makes an empty repository the working directory, and returns a function that runs git in it.
func newRepository(t *testing.T) (git func(args ...string) string) {
	t.Chdir(t.TempDir())
	git = func(args ...string) string {
		t.Helper()
		out, err := output(".", "git", append([]string{"-c", "user.name=test", "-c", "user.email=test@example.com"}, args...)...)
		if err != nil {
			t.Fatal(err)
		}
		return out
	}

	git("init", "--quiet")
	return git
}

func TestOnlyAnUnchangedTaggedCommitIsReleased(t *testing.T) {
	const final = "v" + version.Number
	git := newRepository(t)
	for _, tags := range [][]string{{final + "-rc.1"}, {final + "-rc.2", final, "v1.0", final + "+build", version.Number, "v99.0.0"}} {
		git("commit", "--allow-empty", "--no-gpg-sign", "--message", tags[0])
		for _, tag := range tags {
			git("tag", "--no-sign", tag)
		}
	}

	// A release candidate often becomes the release, so one commit has both tags.
	for _, tag := range []string{final + "-rc.2", final} {
		if r, err := describeTag(tag); err != nil || r.version != tag || r.printed != tag {
			t.Errorf("%s: got %+v, %v", tag, r, err)
		}
	}

	refused := func(tag, want string) {
		t.Helper()
		if _, err := describeTag(tag); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("%s: error %v, want one with %q", tag, err, want)
		}
	}

	for _, tag := range []string{"", "v1.0", final + "+build", version.Number} {
		refused(tag, "such as v1.2.3")
	}

	refused("v99.0.0", "does not name the version of the source")
	refused(final+"-rc.1", "does not have the tag")
	refused(final+"-rc.3", "does not have the tag")
	if err := os.WriteFile("new.go", nil, 0o644); err != nil {
		t.Fatal(err)
	}
	refused(final, "uncommitted changes")
}

func TestPackagesWithoutATagSortByTime(t *testing.T) {
	git := newRepository(t)
	previous := "v0.17.0"
	for _, date := range []string{"2027-01-09T23:00:00Z", "2027-01-10T01:30:00+02:00", "2027-02-01T00:00:00Z"} {
		t.Setenv("GIT_COMMITTER_DATE", date)
		git("commit", "--allow-empty", "--no-gpg-sign", "--message", date)
		r, err := describe()
		if err != nil {
			t.Fatal(err)
		}

		if semver.Compare(previous, r.version) >= 0 || semver.Compare(r.version, "v"+version.Number+"-rc.1") >= 0 {
			t.Errorf("%s does not sort between %s and the first release candidate", r.version, previous)
		}
		if want := version.Dev + "+" + git("rev-parse", "HEAD")[:12]; version.Resolve(r.printed) != want {
			t.Errorf("the program prints %s, want %s", version.Resolve(r.printed), want)
		}
		previous = r.version
	}
}

// These files cannot import the version.
func TestFilesNameTheVersionOfTheSource(t *testing.T) {
	for path, want := range map[string]string{
		"../deploy/helm/walrelay/Chart.yaml": "\nversion: " + version.Number + "\nappVersion: " + version.Dev + "\n",
		"../CHANGELOG.md":                    "\n## " + version.Number + " - ",
	} {
		if text, err := os.ReadFile(path); err != nil || !strings.Contains(string(text), want) {
			t.Errorf("%s lacks %q: %v", path, want, err)
		}
	}
}
