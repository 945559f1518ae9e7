package replay

import (
	"fmt"
	"io"
	"maps"
	"time"

	"github.com/spf13/cobra"

	"walrelay/cmd/walrelay/internal/cli"
	"walrelay/cmd/walrelay/internal/fleet"
	"walrelay/cmd/walrelay/internal/printer"
	"walrelay/cmd/walrelay/internal/progress"
	"walrelay/config"
)

// surveyFleet implements --dry-run for every table of OUTBOX_TABLES.
func (f *replayFlags) surveyFleet(cmd *cobra.Command) error {
	ctx := cmd.Context()
	out := cmd.OutOrStdout()
	return cli.WithFleet(cmd, nil, func(all *fleet.Fleet, line *progress.Line) error {
		log := cli.NewLogger(all.Template.Config.Log, line)
		if _, err := f.warnOfSettings(ctx, line, all.Tables[0].Config); err != nil { // the tables share their settings
			return err
		}

		total := &Survey{Topics: make(map[string]int64)}
		tables := 0
		fleet.Run(ctx, all, all.Tables, func(p config.Pipeline) (*Survey, error) {
			r, err := newReplay(f.options(p.Config, log.With("pipeline", p.Name), progress.NewLine(io.Discard, false)))
			if err != nil {
				return nil, err
			}
			defer r.Close()

			return r.Survey(ctx)
		}, func(p config.Pipeline, s *Survey) {
			if s.Published+s.Unpublished == 0 {
				return
			}

			tables++
			total.Published += s.Published
			total.Unpublished += s.Unpublished
			maps.Copy(total.Topics, s.Topics) // only the names are used
			line.Clear()
			fmt.Fprintf(out, "Pipeline %s\n", printer.Escape(p.Name))
			printSurvey(out, s, time.Now())
			f.warnOfMixedTopics(line, s)
			fmt.Fprintln(out)
		})

		line.Clear()
		fmt.Fprintf(out, "%s in %d of %s%s\n", printer.Count(int(total.Published), "event"), tables, printer.Count(all.Succeeded(), "table"), skippedNote(total))
		if total.Published == 0 {
			return nil
		}

		fmt.Fprintf(out, "To publish them, repeat the command without --dry-run for each table: %s replay …\n", cli.TableProgram(all))

		// One request covers all topics, so that an unavailable Kafka costs one timeout.
		first := all.Tables[0]
		warnIfCompacted(ctx, line, first.Config.Kafka, log.With("pipeline", first.Name), total)
		return nil
	})
}
