package cli

import (
	"cmp"
	"strings"

	"github.com/spf13/cobra"
)

// PutExamplesFirst moves the examples of a command and its subcommands to just after the first paragraph of their help.
// A help template could do the same, but text/template adds 5 MB to the binary.
func PutExamplesFirst(cmd *cobra.Command) {
	if cmd.Example != "" {
		purpose, details, _ := strings.Cut(cmp.Or(cmd.Long, cmd.Short), "\n\n")
		cmd.Long = strings.TrimSpace(purpose + "\n\nExamples:\n" + cmd.Example + "\n\n" + details)
		cmd.Example = ""
	}

	for _, sub := range cmd.Commands() {
		PutExamplesFirst(sub)
	}
}
