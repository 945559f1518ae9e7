// Package version has the version of the source, and derives that of a build from it.
package version

import (
	"regexp"
	"runtime/debug"
	"strings"

	"golang.org/x/mod/module"
)

// Number is the version that the source is, or is about to be, released as.
const Number = "0.18.0"

// Dev is the version of a build that has no tag.
const Dev = Number + "-dev"

// untagged matches what "git describe --tags --always --dirty" prints for a commit without a tag, or for changed files.
var untagged = regexp.MustCompile(`^(?:(?:.+-\d+-g)?([0-9a-f]{7,40})(-dirty)?|.+(-dirty))$`)

// Resolve returns the version of this build. linked is what the linker has set: a tag, the output of git describe, or "".
func Resolve(linked string) string {
	if linked != "" {
		return fromDescription(linked)
	}

	info, ok := debug.ReadBuildInfo()
	if !ok {
		return Dev
	}
	return fromBuildInfo(info)
}

func fromDescription(text string) string {
	m := untagged.FindStringSubmatch(text)
	if m == nil {
		return text
	}
	return Development(m[1], m[2]+m[3] != "")
}

func fromBuildInfo(info *debug.BuildInfo) string {
	main := info.Main
	if main.Replace != nil { // as in an installation from a git URL, where the required version is a placeholder
		main = *main.Replace
	}

	name, changed := strings.CutSuffix(main.Version, "+dirty")
	if commit, err := module.PseudoVersionRev(name); err == nil {
		return Development(commit, changed)
	}
	if strings.HasPrefix(name, "v") && !changed {
		return name
	}

	settings := map[string]string{}
	for _, s := range info.Settings {
		settings[s.Key] = s.Value
	}
	return Development(settings["vcs.revision"], settings["vcs.modified"] == "true")
}

// Development returns the version of a build without a tag. commit is empty if it is unknown, and changed is whether
// the files differ from it.
func Development(commit string, changed bool) string {
	var build []string
	if commit != "" {
		build = append(build, commit[:min(len(commit), 12)])
	}
	if changed {
		build = append(build, "dirty")
	}
	return strings.TrimSuffix(Dev+"+"+strings.Join(build, "."), "+")
}
