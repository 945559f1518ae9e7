package cli

import (
	"fmt"
	"os"
	"slices"
	"strings"

	"github.com/spf13/cobra"

	"walrelay/cmd/walrelay/internal/printer"
	"walrelay/config"
	"walrelay/internal/spelling"
)

// IgnoreServiceVariables lets status and audit run in the environment of a service that embeds the relay. They change
// nothing, so most misspelt names need only a warning.
func IgnoreServiceVariables(cmd *cobra.Command) error {
	isStatus := cmd.CommandPath() == "walrelay status"
	if !isStatus && cmd.CommandPath() != "walrelay audit" {
		return nil
	}

	names, warnings := config.Foreign(os.Environ())
	if !isStatus && slices.ContainsFunc(names, misspellsTable) {
		return nil // the command refuses the name, or it could pass by auditing another table
	}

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

// misspellsTable reports whether an unknown name resembles an unset variable that selects the table. The other
// settings are compared with those that the relay has stored.
func misspellsTable(name string) bool {
	meant, distance := spelling.Nearest(strings.ToUpper(name), []string{"OUTBOX_TABLE", "OUTBOX_TABLES", "RELAY_PIPELINES"})
	return distance <= 2 && os.Getenv(meant) == ""
}
