package slots

import (
	"context"
	"fmt"
	"io"
	"slices"
	"strings"

	"github.com/spf13/cobra"

	"walrelay/cmd/walrelay/internal/cli"
	"walrelay/cmd/walrelay/internal/printer"
	"walrelay/internal/size"
	"walrelay/postgres/slot"
	"walrelay/runner/supervisor"
)

const slotHeader = "SLOT\tPLUGIN\tDATABASE\tRETAINED\tLAG\tWAL\tREAD BY"

func newListCommand() *cobra.Command {
	var asJSON bool
	cmd := &cobra.Command{
		Use:         "list",
		Short:       "List the server's slots with their lag and retained WAL",
		Annotations: cli.ActsOn(cli.AllTables),
		Long:        `Lists the server's replication slots with their lag and retained WAL.`,
		Example: `  walrelay slot list
  walrelay slot list --json`,
		Args: cli.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			if cli.ActsOnFleet(cmd.Context()) {
				all, err := listFleetSlots(cmd.Context())
				if err != nil {
					return err
				}
				if asJSON {
					return printer.JSON(cmd.OutOrStdout(), all)
				}
				return printFleetSlots(cmd.OutOrStdout(), all)
			}

			return withSlots(cmd.Context(), func(ctx context.Context, own []*slot.Planner) error {
				all, err := slot.List(ctx, own[0].Conn)
				if err != nil {
					return err
				}
				if asJSON {
					return printer.JSON(cmd.OutOrStdout(), all)
				}

				var names []string
				for _, planner := range own {
					names = append(names, planner.Slot)
				}
				return printSlots(cmd.OutOrStdout(), all, names...)
			})
		},
	}

	cmd.Flags().BoolVar(&asJSON, "json", false, "print one JSON object per line")
	return cmd
}

func printSlots(w io.Writer, all []slot.Slot, own ...string) error {
	var rows []string
	for _, s := range all {
		if slices.Contains(own, s.Name) {
			s.Name += " *"
		}
		rows = append(rows, slotRow(s))
	}

	legend := fmt.Sprintf("REPLICATION_SLOT is %s (*).", strings.Join(own, ", "))
	return printSlotTable(w, slotHeader, rows, legend, all)
}

// tableSlot is a slot with the table of OUTBOX_TABLES that it belongs to, if any.
type tableSlot struct {
	slot.Slot
	Pipeline string `json:"pipeline,omitempty"`
}

// listFleetSlots reads no outbox, so a broken table does not affect it. It also works without any
// table, which is when slots may be left over.
func listFleetSlots(ctx context.Context) (all []tableSlot, err error) {
	f, err := cli.FindFleet(ctx, "KAFKA_BROKERS")
	if err != nil {
		return nil, err
	}

	conn, id, err := supervisor.Connect(ctx, f.Template.Config)
	if err != nil {
		return nil, err
	}
	defer conn.Close(context.WithoutCancel(ctx))

	owners := make(map[string]string)
	for _, p := range f.Tables {
		owners[p.Config.Replication.Slot] = p.Name
	}

	slots, err := slot.List(ctx, conn)
	for _, s := range slots {
		owned := tableSlot{Slot: s}
		if s.Database == id.Database {
			owned.Pipeline = owners[s.Name]
		}
		all = append(all, owned)
	}

	return all, err
}

func printFleetSlots(w io.Writer, all []tableSlot) error {
	var rows []string
	var slots []slot.Slot
	for _, s := range all {
		rows = append(rows, slotRow(s.Slot)+"\t"+printer.Escape(printer.Dash(s.Pipeline)))
		slots = append(slots, s.Slot)
	}
	return printSlotTable(w, slotHeader+"\tPIPELINE", rows, "PIPELINE is the slot's table in OUTBOX_TABLES.", slots)
}

func slotRow(s slot.Slot) string {
	by := printer.Dash(s.Reader)
	if s.PID != 0 && s.Reader == "" {
		by = fmt.Sprintf("pid %d", s.PID)
	}
	return fmt.Sprintf("%s\t%s\t%s\t%s\t%s\t%s\t%s",
		s.Name, s.Plugin, printer.Dash(s.Database), size.About(s.RetainedBytes), size.About(s.LagBytes), printer.Dash(s.Status), by)
}

func printSlotTable(w io.Writer, header string, rows []string, legend string, all []slot.Slot) error {
	if len(rows) == 0 {
		_, err := fmt.Fprintln(w, "the server has no replication slot")
		return err
	}

	if err := printer.Table(w, header, rows); err != nil {
		return err
	}

	legend += " RETAINED is WAL on the server's disk."
	if slices.ContainsFunc(all, func(s slot.Slot) bool { return s.PID != 0 && slot.IsWake(s.Name) }) {
		legend += "\nA walrelay_wake_* slot is temporary: a running relay uses it to wake polled tables, and it disappears when that relay stops."
	}

	_, err := fmt.Fprintf(w, "\n%s\n", legend)
	return err
}
