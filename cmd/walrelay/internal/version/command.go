// Package version implements walrelay version.
package version

import (
	"fmt"
	"runtime"

	"github.com/spf13/cobra"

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
