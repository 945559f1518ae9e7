package version

import (
	"runtime/debug"
	"testing"
)

func TestVersionOfAModule(t *testing.T) {
	replacedBy := func(version string) debug.Module {
		return debug.Module{Version: "v0.0.0", Replace: &debug.Module{Version: version}}
	}

	for _, c := range []struct {
		name string
		main debug.Module
		want string
	}{
		{"a commit from a git URL", replacedBy("v0.0.0-20270102030405-0123456789ab"), "0123456789ab"},
		{"a commit after a tag", replacedBy("v1.2.4-0.20270102030405-0123456789ab"), "0123456789ab"},
		{"a tag from a git URL", replacedBy("v1.2.3"), "v1.2.3"},
		{"a directory", replacedBy("(devel)"), "unknown"},
		{"a tagged checkout", debug.Module{Version: "v1.2.3"}, "v1.2.3"},
	} {
		if got := fromBuildInfo(&debug.BuildInfo{Main: c.main}); got != c.want {
			t.Errorf("%s: version %q, want %q", c.name, got, c.want)
		}
	}
}
