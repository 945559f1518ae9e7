// Package version determines and prints the version of the program.
package version

import (
	"fmt"
	"runtime"
	"runtime/debug"

	"github.com/spf13/cobra"
	"golang.org/x/mod/module"

	"walrelay/cmd/walrelay/internal/cli"
)

// Command returns the command that prints version.
func Command(version string) *cobra.Command {
	return &cobra.Command{
		Use:         "version",
		Short:       "Print version, commit and Go release",
		Annotations: cli.ActsOn(cli.NoPipeline),
		Args:        cli.NoArgs,
		Example:     `  walrelay version`,
		RunE: func(cmd *cobra.Command, _ []string) error {
			_, err := fmt.Fprintf(cmd.OutOrStdout(), "walrelay %s (%s %s/%s)\n", version, runtime.Version(), runtime.GOOS, runtime.GOARCH)
			return err
		},
	}
}

// Resolve returns the version that the linker has set, or else the module version or commit from the
// build information.
func Resolve(linked string) string {
	if linked != "" {
		return linked
	}

	info, ok := debug.ReadBuildInfo()
	if !ok {
		return "unknown"
	}
	return fromBuildInfo(info)
}

func fromBuildInfo(info *debug.BuildInfo) string {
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
