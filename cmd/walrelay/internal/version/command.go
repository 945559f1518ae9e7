package main

import (
	"fmt"
	"runtime"

	"github.com/spf13/cobra"

	"walrelay/cmd/walrelay/internal/cli"
)

// version is set by the linker (Makefile, Dockerfile).
var version string

func versionCommand() *cobra.Command {
	return &cobra.Command{
		Use:         "version",
		Short:       "Print version, commit and Go release",
		Annotations: cli.ActsOn(cli.NoPipeline),
		Args:        cli.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			_, err := fmt.Fprintf(cmd.OutOrStdout(), "walrelay %s (%s %s/%s)\n", cli.BuildVersion(), runtime.Version(), runtime.GOOS, runtime.GOARCH)
			return err
		},
	}
}
