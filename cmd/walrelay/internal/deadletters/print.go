package deadletters

import (
	"cmp"
	"context"
	"fmt"
	"io"
	"iter"
	"slices"
	"strconv"
	"strings"
	"time"

	"walrelay/cmd/walrelay/internal/deadletters/display"
	"walrelay/cmd/walrelay/internal/printer"
	"walrelay/postgres"
	"walrelay/postgres/deadletter"
	"walrelay/postgres/settle"
	"walrelay/sink"
)

// Printing a payload that is too large for Kafka would scroll the error off the screen.
const (
	oversizedValue   = 1000 // bytes from which a value of such a row is shortened
	oversizedPreview = 72   // characters that remain
)

// noRowsMessage describes an empty result. all is true if no filter was given.
func noRowsMessage(all bool) string {
	if all {
		return "the dead-letter table is empty"
	}
	return "no dead letter matches"
}

// printDeadLetters prints one line per row. A poison row is followed by its full error, unless that
// repeats the previous one.
func printDeadLetters(w io.Writer, program string, chunks iter.Seq2[[]deadletter.Entry, error], sum deadletter.Summary, all bool, now time.Time) error {
	if sum.Rows == 0 || sum.Oldest == nil {
		_, err := fmt.Fprintln(w, noRowsMessage(all))
		return err
	}

	table := display.Table{Header: []string{"SINCE (UTC)", "KEY", "REASON", "CODE", "TOPIC", "TRIES", "EVENT ID"}}
	hasPoison := false
	for entries, err := range chunks {
		if err != nil {
			return err
		}

		lines := make([]display.Line, len(entries))
		for i, l := range entries {
			lines[i].Cells = []string{l.CreatedAt.UTC().Format(printer.MinuteLayout), printer.Clip(keyOf(l), 16),
				display.Reason(l.Reason), printer.Escape(printer.Dash(l.Code)), printer.Clip(printer.Dash(l.Topic), 32),
				printer.Dash(attempts(l)), printer.Escape(l.EventID)}
			if l.Reason == settle.Poison {
				lines[i].Error = l.Error
				hasPoison = true
			}
		}

		if err := table.Print(w, lines); err != nil {
			return err
		}
	}

	table.PrintTotals(w, printer.Count(sum.Rows, "row")+" of "+printer.Count(sum.Keys, "key"), sum.Rows, *sum.Oldest, now)

	hint := "Details: " + program + " dead-letter show <event id>."
	if hasPoison {
		hint += " After fixing the cause: " + program + " dead-letter retry"
	}

	_, err := fmt.Fprintln(w, hint)
	return err
}

// showDeadLetter prints one row with all its columns.
func showDeadLetter(ctx context.Context, w io.Writer, program string, admin *deadletter.Admin, l deadletter.Entry, asJSON bool) error {
	fields, err := admin.Row(ctx, l.Sequence)
	if err != nil {
		return err
	}

	if asJSON {
		return printer.JSON(w, []any{struct {
			deadletter.Entry
			Columns map[string]*string `json:"columns"`
		}{l, display.ColumnMap(fields)}})
	}

	blocked, err := admin.CountBlockedBy(ctx, l)
	if err != nil {
		return err
	}

	original, err := admin.OutboxRow(ctx, l.Sequence)
	if err != nil {
		return err
	}

	missing, err := admin.MissingValues(ctx, l.Sequence)
	if err != nil {
		return err
	}

	// The copy was made before the outbox row was marked, so its NULL would mislead.
	fields = slices.DeleteFunc(fields, func(f deadletter.Field) bool { return f.Name == admin.PublishedAtColumn() && f.Value == nil })
	if err := display.Properties(w, properties(l, blocked)); err != nil {
		return err
	}

	err = display.Columns(w, fields, func(value string) string {
		if l.Code == string(sink.TooLarge) && len(value) > oversizedValue {
			return fmt.Sprintf("%.*s…\n(--json prints the whole value)", oversizedPreview, value)
		}
		return value
	})
	if err != nil {
		return err
	}

	advice := deadLetterAdvice(program, admin, l, fields, original)
	if len(missing) > 0 {
		advice = missingValuesAdvice(program, l, missing)
	}

	_, err = fmt.Fprintf(w, "\n%s\n", advice)
	return err
}

// properties describes a row that blocks so many others.
func properties(l deadletter.Entry, blocked int) [][2]string {
	var tried, blocks string
	if l.Reason == settle.Poison {
		tried = fmt.Sprintf("%s, last %s UTC", printer.Count(l.Attempts, "time"), l.TriedAt.UTC().Format(time.DateTime))
	}
	if blocked > 0 {
		blocks = printer.Count(blocked, "row")
	}

	return [][2]string{
		{"dead-lettered", display.Since(l.CreatedAt)},
		{"reason", strings.TrimSpace(display.Reason(l.Reason) + " " + l.Code)},
		{"error", l.Error},
		{"tried", tried},
		{"topic", l.Topic},
		{"key", keyOf(l)},
		{"position", l.Position},
		{"request", l.Request},
		{"blocks", blocks},
	}
}

// missingValuesAdvice suggests the statements that complete a dead letter that predates a column.
func missingValuesAdvice(program string, l deadletter.Entry, missing []deadletter.MissingValue) string {
	var steps strings.Builder
	for _, value := range missing {
		fmt.Fprintf(&steps, "  supply the %s, which is missing from column %q, with one of these statements\n", value.Name, value.Column)
		for _, repair := range value.Repairs {
			fmt.Fprintf(&steps, "  if %s:%s", repair.Condition, postgres.ShowSQL("%s", repair.SQL))
		}
	}

	if waiting := waitingAdvice(program, l); waiting != "" {
		return "Next steps:\n" + steps.String() + waiting
	}
	return nextSteps(program, l, strings.TrimSpace(steps.String()))
}

// editedTable names the dead-letter table and its columns in suggested statements.
type editedTable interface {
	Table() string
	EventIDColumn() string
	TopicColumn() string
}

// waitingAdvice returns the advice for a row that is blocked or paused, or "".
func waitingAdvice(program string, l deadletter.Entry) string {
	switch {
	case l.BlockedBy != "":
		return "It is blocked by an earlier row that has the same key and topic, or may have them. See: " + program + " dead-letter show " +
			printer.ShellWord(l.BlockedBy)
	case l.Reason == settle.Paused:
		return "To publish it: " + program + " resume --topic " + printer.ShellWord(l.Topic)
	}
	return ""
}

// deadLetterAdvice suggests the commands that resolve the row. original is nil if the outbox no longer has it.
func deadLetterAdvice(program string, table editedTable, l deadletter.Entry, fields []deadletter.Field, original *deadletter.OutboxRow) string {
	if waiting := waitingAdvice(program, l); waiting != "" {
		return waiting
	}

	column, value := suggestedEdit(table, l, fields)
	where := "in the dead-letter table"
	edits := postgres.ShowSQL("update %s set %s = %s where %s = %s",
		table.Table(), shownColumn(column), value, table.EventIDColumn(), postgres.ShowLiteral(l.EventID))
	if edit := outboxEdit(original, column, value); edit != "" {
		where = "in the dead-letter table, and in the outbox for later replays and audits"
		edits = strings.TrimSuffix(edits, "\n") + edit
	}

	steps := "fix the cause of the error; if the row itself is wrong, edit it " + where
	if l.Code == string(sink.TooLarge) {
		topic := "<topic>"
		if l.Topic != "" {
			topic = printer.ShellWord(l.Topic)
		}
		steps = `raise KAFKA_MAX_MESSAGE_BYTES and restart the relay, and raise the topic's limit to match
    kafka-configs.sh --bootstrap-server "$KAFKA_BROKERS" --alter --entity-type topics --entity-name ` + topic + ` --add-config max.message.bytes=<bytes>
  or make the event smaller ` + where
	}

	return nextSteps(program, l, steps+strings.TrimSuffix(edits, "\n"))
}

// nextSteps lists a fix, and the commands that resolve the row afterwards.
func nextSteps(program string, l deadletter.Entry, fix string) string {
	return fmt.Sprintf(`Next steps:
  %s
  publish it and the rows that it blocks: %s dead-letter retry --event-id %s
  or discard it: %s dead-letter discard --event-id %s`,
		fix, program, printer.ShellWord(l.EventID), program, printer.ShellWord(l.EventID))
}

// Placeholders for a column that only the operator can choose.
const (
	anyColumn = "<column>"
	keyColumn = "<the column that holds the key>"
)

func isPlaceholder(column string) bool { return column == anyColumn || column == keyColumn }

func shownColumn(name string) string {
	if isPlaceholder(name) {
		return name
	}
	return postgres.Ident(name)
}

// outboxEdit returns the statement that repeats an edit in the outbox, or "" if that lacks the row or the column.
func outboxEdit(row *deadletter.OutboxRow, column, value string) string {
	if row == nil {
		return ""
	}
	if !isPlaceholder(column) {
		column = row.Columns[column]
	}
	if column == "" {
		return ""
	}

	var equal []string
	for _, key := range row.Key {
		equal = append(equal, postgres.Ident(key.Name)+" = "+postgres.ShowLiteral(*key.Value))
	}

	return postgres.ShowSQL("update %s set %s = %s where %s", row.Table, shownColumn(column), value, strings.Join(equal, " and "))
}

// suggestedEdit returns the column and the SQL value that are most likely to fix the row.
func suggestedEdit(table editedTable, l deadletter.Entry, fields []deadletter.Field) (column, value string) {
	fields = slices.DeleteFunc(slices.Clone(fields), func(f deadletter.Field) bool { return f.Value == nil })
	hasTopic := slices.ContainsFunc(fields, func(f deadletter.Field) bool { return f.Name == table.TopicColumn() })
	switch {
	case l.KeyUnknown:
		return keyColumn, "'<a valid value of acceptable size>'"
	case l.Code == string(sink.TooLarge) && len(fields) > 0:
		largest := slices.MaxFunc(fields, func(a, b deadletter.Field) int { return cmp.Compare(len(*a.Value), len(*b.Value)) })
		return largest.Name, "'<a smaller value>'"
	case hasTopic && slices.Contains([]string{"unroutable", "invalid_topic", "topic"}, l.Code):
		return table.TopicColumn(), "null"
	}
	return anyColumn, "'<the correct value>'"
}

// printGroups prints what a request would cover, and how many rows it would unblock.
func printGroups(w io.Writer, request string, groups []deadletter.Group, blocked int) error {
	if err := display.Groups(w, request, groups); err != nil {
		return err
	}

	if blocked > 0 {
		fmt.Fprintf(w, "%s blocked by them would be published afterwards.\n", printer.Count(blocked, "row"))
	}
	return nil
}

// attempts formats the number of publish attempts. Blocked and paused rows have none.
func attempts(l deadletter.Entry) string {
	if l.Reason != settle.Poison {
		return ""
	}
	return strconv.Itoa(l.Attempts)
}

func keyOf(l deadletter.Entry) string {
	if l.KeyUnknown {
		return "(unknown)"
	}
	return display.Key(l.Key)
}
