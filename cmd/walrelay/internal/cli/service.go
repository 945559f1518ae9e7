package cli

import (
	"fmt"
	"os"

	"github.com/spf13/cobra"

	"walrelay/cmd/walrelay/internal/printer"
	"walrelay/config"
)

// IgnoreServiceVariables lets status and audit run in the environment of a service that embeds the relay. They change
// nothing, so a misspelt name needs only a warning.
func IgnoreServiceVariables(cmd *cobra.Command) error {
	isStatus := cmd.CommandPath() == "walrelay status"
	if !isStatus && cmd.CommandPath() != "walrelay audit" {
		return nil
	}

	names, warnings := config.Foreign(os.Environ())
	for _, w := range warnings {
		fmt.Fprintln(cmd.ErrOrStderr(), "warning:", printer.Escape(w))
	}

	for _, name := range names {
		if isStatus && name == "HTTP_ADDR" { // the default address could be another relay's
			continue
		}
		if err := os.Unsetenv(name); err != nil {
			return err
		}
	}
	return nil
}
