package replay

import (
	"context"
	"errors"
	"fmt"
	"io"

	"github.com/spf13/cobra"

	"walrelay/cmd/walrelay/internal/cli"
	"walrelay/cmd/walrelay/internal/printer"
	"walrelay/config"
	"walrelay/postgres/table"
)

// warnOfSettings reports whether it has warned that the replay has other settings than the relay.
func (f *replayFlags) warnOfSettings(ctx context.Context, stderr io.Writer, cfg config.Config) (bool, error) {
	var unneeded []string
	if f.topic != "" {
		unneeded = table.TopicVariables()
	}
	warning, err := cli.WarnOfOtherSettings(ctx, stderr, cfg, "Unless that is intended, use the relay's environment.", unneeded...)
	return warning != "", err
}

// warnOfMixedTopics reports whether it has warned that --topic may have been taken for a filter, which it is in other commands.
func (f *replayFlags) warnOfMixedTopics(stderr io.Writer, s *Survey) bool {
	own := s.UsualTopics[f.topic]
	if own == 0 || own == s.Published {
		return false
	}

	fmt.Fprintf(stderr, "warning: --topic is the destination, and selects no rows: topic %s would also get %s of other topics. "+
		"To select rows, use --aggregate-type or --event-type.\n", f.topic, printer.Count(int(s.Published-own), "event"))
	return true
}

// confirmReplay asks an operator at a terminal whether to continue despite a warning. A script just continues.
func confirmReplay(ctx context.Context, cmd *cobra.Command) error {
	if !printer.IsTerminal(cmd.InOrStdin()) || !printer.IsTerminal(cmd.ErrOrStderr()) {
		return nil
	}

	answer := make(chan error, 1)
	go func() { answer <- cli.Confirm(cmd) }() // a signal does not interrupt the read

	select {
	case err := <-answer:
		if err == nil {
			return nil
		}
	case <-ctx.Done():
	}
	return errors.New("canceled: nothing was published")
}
