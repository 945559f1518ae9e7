package version

import (
	"runtime/debug"
	"testing"
)

func TestLinkedVersion(t *testing.T) {
	for linked, want := range map[string]string{
		"v0.18.0":                   "v0.18.0",
		"v0.18.0-rc.1":              "v0.18.0-rc.1",
		"0123abcd":                  Dev + "+0123abcd",
		"0123abcd-dirty":            Dev + "+0123abcd.dirty",
		"v0.17.0-12-g0123abcd":      Dev + "+0123abcd",
		"v0.18.0-rc.1-2-g0123abcd":  Dev + "+0123abcd",
		"v0.17.0-1-g0123abcd-dirty": Dev + "+0123abcd.dirty",
		"v0.18.0-dirty":             Dev + "+dirty",
		"our-build-7":               "our-build-7",
		Dev + "+0123abcd.dirty":     Dev + "+0123abcd.dirty",
	} {
		if got := Resolve(linked); got != want {
			t.Errorf("%s: version %q, want %q", linked, got, want)
		}
	}
}

func TestVersionOfAModule(t *testing.T) {
	replacedBy := func(version string) debug.BuildInfo {
		return debug.BuildInfo{Main: debug.Module{Version: "v0.0.0", Replace: &debug.Module{Version: version}}}
	}
	checkout := func(version, modified string) debug.BuildInfo {
		return debug.BuildInfo{
			Main:     debug.Module{Version: version},
			Settings: []debug.BuildSetting{{Key: "vcs.revision", Value: "0123456789abcdef"}, {Key: "vcs.modified", Value: modified}},
		}
	}

	for _, c := range []struct {
		name string
		info debug.BuildInfo
		want string
	}{
		{"a commit from a git URL", replacedBy("v0.0.0-20270102030405-0123456789ab"), Dev + "+0123456789ab"},
		{"a commit after a tag", replacedBy("v0.17.1-0.20270102030405-0123456789ab"), Dev + "+0123456789ab"},
		{"a tag from a git URL", replacedBy("v0.18.0"), "v0.18.0"},
		{"a directory", replacedBy("(devel)"), Dev},
		{"an archive of the source", debug.BuildInfo{Main: debug.Module{Version: "(devel)"}}, Dev},
		{"a tagged checkout", checkout("v0.18.0", "false"), "v0.18.0"},
		{"a changed tag", checkout("v0.18.0+dirty", "true"), Dev + "+0123456789ab.dirty"},
		{"a changed checkout", checkout("v0.0.0-20270102030405-0123456789ab+dirty", "true"), Dev + "+0123456789ab.dirty"},
	} {
		if got := fromBuildInfo(&c.info); got != c.want {
			t.Errorf("%s: version %q, want %q", c.name, got, c.want)
		}
	}
}
