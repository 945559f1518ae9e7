package main

import (
	"os"
	"strings"
	"testing"
)

func TestOnlyAnUnchangedTaggedCommitIsReleased(t *testing.T) {
	t.Chdir(t.TempDir())
	git := func(args ...string) {
		t.Helper()
		if _, err := output(".", "git", append([]string{"-c", "user.name=test", "-c", "user.email=test@example.com"}, args...)...); err != nil {
			t.Fatal(err)
		}
	}

	git("init", "--quiet")
	for _, tags := range [][]string{{"v0.9.0"}, {"v1.0.0-rc.1", "v1.0.0", "v1.0", "v1.0.0+build", "1.0.0"}} {
		git("commit", "--allow-empty", "--no-gpg-sign", "--message", tags[0])
		for _, tag := range tags {
			git("tag", "--no-sign", tag)
		}
	}

	// A release candidate often becomes the release, so one commit has both tags.
	for _, tag := range []string{"v1.0.0-rc.1", "v1.0.0"} {
		if r, err := describeTag(tag); err != nil || r.version != tag {
			t.Errorf("%s: version %q, %v", tag, r.version, err)
		}
	}

	refused := func(tag, want string) {
		t.Helper()
		if _, err := describeTag(tag); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("%s: error %v, want one with %q", tag, err, want)
		}
	}

	for _, tag := range []string{"", "v1.0", "v1.0.0+build", "1.0.0"} {
		refused(tag, "such as v1.2.3")
	}

	refused("v0.9.0", "does not have the tag")
	refused("v2.0.0", "does not have the tag")
	if err := os.WriteFile("new.go", nil, 0o644); err != nil {
		t.Fatal(err)
	}
	refused("v1.0.0", "uncommitted changes")
}
