package main

import (
	"regexp"
	"strings"
	"testing"

	"github.com/spf13/cobra"
)

// helpTexts returns the output of --help by command line, for each command that is not hidden.
func helpTexts(t *testing.T) map[string]string {
	texts := map[string]string{}
	var add func(*cobra.Command)
	add = func(cmd *cobra.Command) {
		if cmd.Hidden {
			return
		}

		_, texts[cmd.CommandPath()], _ = call(t, nil, append(strings.Fields(cmd.CommandPath())[1:], "--help")...)
		for _, sub := range cmd.Commands() {
			add(sub)
		}
	}
	add(newRoot())
	return texts
}

func TestHelpBeginsWithThePurposeAndExamples(t *testing.T) {
	const maxLines = 3
	for command, help := range helpTexts(t) {
		purpose, rest, _ := strings.Cut(help, "\n\n")
		if strings.Count(purpose, "\n") >= maxLines || strings.HasPrefix(purpose, "A ") || strings.HasPrefix(purpose, "An ") {
			t.Errorf("the help of %s must begin with what it does, in at most %d lines:\n%s", command, maxLines, purpose)
		}

		examples, _, _ := strings.Cut(rest, "\n\n")
		if !strings.HasPrefix(examples, "Examples:\n") || !strings.Contains(examples, command) || strings.Count(help, "Examples:") != 1 {
			t.Errorf("the second paragraph of the help of %s must have its examples:\n%s", command, examples)
		}
	}
}

// The values of flags and JSON keep their names, and are quoted.
func TestHelpHasOneWordForDeadLetters(t *testing.T) {
	synonym := regexp.MustCompile(`(?i)[^"\w](poison|parked|behind|aside|held)\b`)
	for command, help := range helpTexts(t) {
		if word := synonym.FindString(help); word != "" {
			t.Errorf("the help of %s has %q: write \"dead letter\" or \"blocked\"", command, word)
		}
	}
}
