// Package config implements walrelay config, which lists and validates the settings.
package config

import (
	"errors"
	"fmt"
	"io"
	"os"
	"slices"
	"strings"

	"github.com/spf13/cobra"

	"walrelay/cmd/walrelay/internal/cli"
	"walrelay/cmd/walrelay/internal/printer"
	"walrelay/config"
	"walrelay/internal/spelling"
	"walrelay/router"
)

func Command() *cobra.Command {
	var check, asJSON bool
	cmd := &cobra.Command{
		Use:         "config [name or word]",
		Short:       "List the environment variables, or validate them",
		Annotations: cli.ActsOn(cli.AllPipelines),
		Long: `Lists every environment variable that walrelay reads, with its default and description. With a
variable's name, it shows only that variable. With any other word, it shows those that have the word in
their name or description.

With --check it validates the environment as "walrelay run" would, without connecting, and reports
all problems. Secrets are never printed. Use "walrelay doctor" to check the servers too.`,
		Example: `  walrelay config
  walrelay config ROUTER_TOPIC
  walrelay config tls
  walrelay config --json | jq -r '.[].name'
  DATABASE_URL=postgres://localhost/shop KAFKA_BROKERS=localhost:9092 walrelay config --check`,
		RunE: func(cmd *cobra.Command, args []string) error {
			search := strings.Join(args, " ")
			found := findSettings(search)
			switch {
			case check && asJSON:
				return cli.Usagef("--check and --json cannot be combined")
			case check && len(args) > 0:
				return cli.Usagef("--check takes no arguments, but got %q", search)
			case check:
				return checkConfig(cmd.OutOrStdout(), cmd.ErrOrStderr())
			case len(found) == 0:
				return cli.Usagef(`no variable matches %q: try a shorter word, or "walrelay config" for all of them`, search)
			case asJSON:
				return listJSON(cmd.OutOrStdout(), found)
			}

			var text strings.Builder
			printer.Settings(&text, found)
			_, err := io.WriteString(cmd.OutOrStdout(), text.String())
			return err
		},
	}

	cmd.Flags().BoolVar(&check, "check", false, "validate the environment (exit code 2 if invalid)")
	cmd.Flags().BoolVar(&asJSON, "json", false, "list as JSON")
	return cmd
}

func checkConfig(stdout, stderr io.Writer) error {
	all, warnings, err := config.LoadAll(os.Environ())
	for _, w := range warnings {
		fmt.Fprintln(stderr, "warning:", w)
	}

	if err != nil {
		return err
	}

	for _, p := range all {
		cfg := p.Config
		label := ""
		if p.Name != "" {
			label = "pipeline " + p.Name + ": "
		}
		brokers := strings.Join(cfg.Kafka.Brokers, ",")
		if _, err := fmt.Fprintf(stdout, "ok: %s%s of %s to %s\n", label, cli.TablesOf(cfg), cfg.Database.Redacted(), brokers); err != nil {
			return err
		}
		noteMisspeltPlaceholders(stderr, label, cfg.Router)
	}

	return nil
}

// noteMisspeltPlaceholders reports the columns of ROUTER_TOPIC that resemble a built-in placeholder. Only the table
// could show whether they are mistakes.
func noteMisspeltPlaceholders(w io.Writer, label string, cfg router.Config) {
	r, err := router.New(cfg, "database")
	if err != nil {
		return // it may be valid with the real name of the database
	}

	for _, name := range r.Columns() {
		if suggestion, ok := errors.AsType[spelling.Suggestion](r.Missing(name)); ok {
			fmt.Fprintf(w, "note: %sROUTER_TOPIC takes {%s} from a column of that name: %v\n", label, name, suggestion)
		}
	}
}

// findSettings returns the setting that search names, or else those that mention it. It ignores case.
func findSettings(search string) []config.Setting {
	search = strings.ToUpper(search)
	all := config.Settings()
	for _, s := range all {
		if search == s.Name || s.Secret && search == s.Name+"_FILE" {
			return []config.Setting{s}
		}
	}
	return slices.DeleteFunc(all, func(s config.Setting) bool { return !strings.Contains(strings.ToUpper(s.Name+"\n"+s.Doc), search) })
}

func listJSON(w io.Writer, settings []config.Setting) error {
	type setting struct {
		Name     string `json:"name"`
		Group    string `json:"group"`
		Default  string `json:"default"`
		Required bool   `json:"required"`
		Secret   bool   `json:"secret"`
		Meaning  string `json:"meaning"`
	}

	var all []setting
	for _, s := range settings {
		all = append(all, setting{s.Name, strings.ToLower(s.Group), s.Default, s.Required, s.Secret, s.Doc})
	}

	return printer.IndentedJSON(w, all)
}
