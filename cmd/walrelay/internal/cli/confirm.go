package cli

import (
	"bufio"
	"errors"
	"fmt"
	"io"
	"strings"

	"github.com/spf13/cobra"

	"walrelay/cmd/walrelay/internal/printer"
)

// Confirm prompts on the terminal and returns an error unless the user types yes.
func Confirm(cmd *cobra.Command) error {
	answer, err := Ask(cmd, "Type yes to continue: ", Usagef("confirmation required: add --yes to proceed without a prompt"))
	if err == nil && !strings.EqualFold(answer, "yes") {
		return errors.New("canceled: nothing was changed")
	}
	return err
}

// Ask prompts for a line. It returns unanswered if standard input is not interactive.
func Ask(cmd *cobra.Command, prompt string, unanswered error) (string, error) {
	if !printer.IsTerminal(cmd.InOrStdin()) {
		return "", unanswered
	}

	fmt.Fprint(cmd.ErrOrStderr(), "\n"+prompt)
	line, err := bufio.NewReader(cmd.InOrStdin()).ReadString('\n')
	if errors.Is(err, io.EOF) { // /dev/null is a character device, like a terminal
		fmt.Fprintln(cmd.ErrOrStderr())
		return "", unanswered
	}
	return strings.TrimSpace(line), err
}
