package main

import (
	"fmt"
	"runtime"
	"runtime/debug"

	"github.com/spf13/cobra"
	"golang.org/x/mod/module"
)

// version is set by the linker (Makefile, Dockerfile).
var version string

func versionCommand() *cobra.Command {
	return &cobra.Command{
		Use:         "version",
		Short:       "Print version, commit and Go release",
		Annotations: actsOn(noPipeline),
		Args:        noArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			_, err := fmt.Fprintf(cmd.OutOrStdout(), "walrelay %s (%s %s/%s)\n", buildVersion(), runtime.Version(), runtime.GOOS, runtime.GOARCH)
			return err
		},
	}
}

// buildVersion returns the version set by the linker, or else the module version or commit from the
// build information.
func buildVersion() string {
	if version != "" {
		return version
	}

	info, ok := debug.ReadBuildInfo()
	if !ok {
		return "unknown"
	}
	return versionOf(info)
}

func versionOf(info *debug.BuildInfo) string {
	main := info.Main
	if main.Replace != nil { // as in an installation from a git URL, where the required version is a placeholder
		main = *main.Replace
		if commit, err := module.PseudoVersionRev(main.Version); err == nil {
			return commit
		}
	}

	settings := map[string]string{}
	for _, s := range info.Settings {
		settings[s.Key] = s.Value
	}

	commit := settings["vcs.revision"]
	switch {
	case main.Version != "" && main.Version != "(devel)":
		return main.Version
	case len(commit) < 12:
		return "unknown"
	case settings["vcs.modified"] == "true":
		return commit[:12] + "-dirty"
	}

	return commit[:12]
}
