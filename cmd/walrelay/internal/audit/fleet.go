package audit

import (
	"errors"
	"fmt"
	"io"
	"maps"
	"slices"
	"time"

	"github.com/spf13/cobra"

	"walrelay/cmd/walrelay/internal/cli"
	"walrelay/cmd/walrelay/internal/fleet"
	"walrelay/cmd/walrelay/internal/printer"
	"walrelay/cmd/walrelay/internal/progress"
	"walrelay/config"
)

// auditFleet audits every table of OUTBOX_TABLES over the same time range.
func auditFleet(cmd *cobra.Command, o Options, output auditOutput) error {
	type tableReport struct {
		Pipeline string `json:"pipeline"`
		*Report
	}

	out := cmd.OutOrStdout()
	interrupted := false
	err := cli.WithFleet(cmd, nil, func(all *fleet.Fleet, line *progress.Line) (err error) {
		log := cli.NewLogger(all.Template.Config.Log, line)
		LimitAuditMemory(fleet.Workers)
		ctx, stop := cli.StopOnSignals(cmd.Context(), log, func() {})
		defer stop()
		defer func() { interrupted = ctx.Err() != nil }()

		// Without Kafka, each table would wait for its own timeout.
		if err := pingKafka(ctx, all.Template.Config.Kafka, log); err != nil {
			return err
		}

		warning, err := warnOfAuditSettings(ctx, line, o, all.Tables[0].Config) // the tables share their settings
		if err != nil {
			return err
		}

		var summary auditSummary
		passed := true
		fleet.Run(ctx, all, all.Tables, func(p config.Pipeline) (*Report, error) {
			own := WithSettings(o, p.Config)
			own.Log = log.With("pipeline", p.Name)
			own.Line = progress.NewLine(io.Discard, false)
			return Run(ctx, own)
		}, func(p config.Pipeline, r *Report) {
			passed = passed && output.passes(r, warning)
			summary.add(p.Name, r)
			if output.json && err == nil {
				line.Clear()
				err = printer.JSON(out, []tableReport{{p.Name, r}})
			}
		})

		line.Clear()
		if !output.json && ctx.Err() == nil && summary.tables > 0 {
			err = summary.print(out, o, cli.TableProgram(all))
		}
		if err != nil {
			return err
		}
		return cli.ExitStatus(passed)
	})

	if interrupted {
		return errors.New("audit interrupted: the result is incomplete")
	}

	return err
}

// auditSummary adds up the reports of several tables.
type auditSummary struct {
	tables int
	total  Report   // its Limits are those of every table
	rows   []string // one for each table with a finding

	excluded map[string]int64 // by the condition for pending rows; total.Unpublished omits them
}

func (s *auditSummary) add(name string, r *Report) {
	t := &s.total
	if s.tables == 0 {
		t.Limits = slices.Clone(r.Limits)
		s.excluded = make(map[string]int64)
	}

	s.tables++
	t.Limits = slices.DeleteFunc(t.Limits, func(limit string) bool { return !slices.Contains(r.Limits, limit) })
	t.add(r.Counts)
	t.Unroutable += r.Unroutable
	t.Unverified += r.Unverified
	t.Unpublished += r.Unpublished - r.Excluded
	if r.Excluded > 0 {
		s.excluded[r.PendingIf] += r.Excluded
	}

	if r.Failed() || r.Unverified+r.Repeated+r.OutOfOrder > 0 {
		s.rows = append(s.rows, auditRow(printer.Escape(name), r))
	}
}

func auditRow(name string, r *Report) string {
	return fmt.Sprintf("%s\t%d\t%d\t%d\t%d\t%d\t%d\t%d", name, r.Rows, r.Found, r.Missing, r.Mismatched, r.Unverified, r.Repeated, r.OutOfOrder)
}

func (s *auditSummary) print(w io.Writer, o Options, program string) error {
	since, until := o.Since.UTC().Format(time.RFC3339), o.Until.UTC().Format(time.RFC3339)
	fmt.Fprintf(w, "%s from %s to %s, %d with findings\n\n", printer.Count(s.tables, "table"), since, until, len(s.rows))

	const header = "PIPELINE\tPUBLISHED\tON KAFKA\tMISSING\tMISMATCHED\tUNVERIFIED\tDUPLICATED\tOUT OF ORDER"
	if err := printer.Table(w, header, append(s.rows, auditRow("in all", &s.total))); err != nil {
		return err
	}
	if n := s.total.Unroutable; n > 0 {
		fmt.Fprintf(w, "\n%d of the unverified events cannot be routed with the current ROUTER_* settings.\n", n)
	}
	if n := s.total.Unpublished; n > 0 {
		fmt.Fprintf(w, "\n%s not published: pending, dead-lettered or discarded (see walrelay status)\n", printer.Count(int(n), "row"))
	}
	for _, pendingIf := range slices.Sorted(maps.Keys(s.excluded)) {
		fmt.Fprintf(w, "\n%s %s\n", printer.Count(int(s.excluded[pendingIf]), "row"), excludedText(pendingIf))
	}

	if len(s.rows) > 0 {
		filter := filterFlags(o.Key, o.AggregateID)
		fmt.Fprintf(w, "\nTo list the events of a table: %s audit --since %s --until %s%s\n", program, since, o.Until.UTC().Format(time.RFC3339Nano), filter)
	}

	printLimits(w, s.total.Limits)
	return nil
}
