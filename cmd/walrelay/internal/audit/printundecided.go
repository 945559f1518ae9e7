package audit

import (
	"cmp"
	"fmt"
	"io"
	"slices"
	"strings"
	"time"

	"walrelay/cmd/walrelay/internal/printer"
	"walrelay/postgres/state"
)

const (
	PublishUndecided = "publish"
	SkipUndecided    = "skip"
)

// UndecidedActions holds the operator's decision for each group of undecided rows, or "".
type UndecidedActions map[Group]string

// ParseUndecided parses the values of --undecided.
func ParseUndecided(values []string) (UndecidedActions, error) {
	actions := UndecidedActions{}
	groups := Groups()
	others := ""
	for _, value := range values {
		name, action, named := strings.Cut(value, "=")
		if !named {
			action = value
		}

		switch i := slices.IndexFunc(groups, func(g Group) bool { return g.String() == name }); {
		case action != PublishUndecided && action != SkipUndecided:
			return nil, fmt.Errorf("--undecided must be publish or skip, alone or after a group as in expired=skip, and not %q", value)
		case !named:
			others = action
		case i < 0:
			return nil, fmt.Errorf("--undecided: %q is not one of the groups %v", name, groups)
		default:
			actions[groups[i]] = action
		}
	}

	for _, g := range groups {
		actions[g] = cmp.Or(actions[g], others)
	}

	return actions, nil
}

// PrintAbsent prints what the operator needs to decide on a recovery.
func PrintAbsent(w io.Writer, name string, g state.Gap, a *Absent, actions UndecidedActions) {
	var undecided int64
	for _, group := range Groups() {
		undecided += a.Undecided[group].Len()
	}

	fmt.Fprintf(w, "%s has a gap (%s). Of the rows that it may have missed:\n\n", name, g.Cause)
	fmt.Fprintf(w, "%12d  on Kafka\n%12d  missing, and to be published\n%12d  undecided\n", a.Found, a.Missing.Len(), undecided)

	for _, group := range Groups() {
		if rows := &a.Undecided[group]; rows.Len() > 0 {
			printUndecided(w, group, rows, actions[group])
		}
	}

	if a.MayPredateWraparound > 0 {
		fmt.Fprintf(w, "\nWARNING: for %d of the missing rows, only the transaction id shows that they are recent, and this\n"+
			"server's transaction ids have wrapped around. A row that is over four billion transactions old can\n"+
			"look recent, and would be published again. If the table has rows that old, cancel, delete them,\n"+
			"and repeat this command.\n", a.MayPredateWraparound)
	}

	fmt.Fprintln(w, "\nThe application must resend the logical messages of the gap, and the events whose rows it has deleted.")
}

func printUndecided(w io.Writer, group Group, rows *Undecided, action string) {
	detail := func(format string, args ...any) { fmt.Fprintf(w, "%16s%s\n", "", fmt.Sprintf(format, args...)) }
	fmt.Fprintf(w, "%14s%d %s: %s\n", "", rows.Len(), group, group.Reason())
	if !rows.Oldest.IsZero() {
		detail("created from %s to %s", rows.Oldest.Format(time.RFC3339), rows.Newest.Format(time.RFC3339))
	}

	topics := printer.Escape(strings.Join(rows.Topics, ", "))
	if rows.MoreTopics {
		topics += " and others"
	}
	if topics != "" {
		detail("for %s", topics)
	}

	switch action {
	case PublishUndecided:
		detail("to be published")
	case SkipUndecided:
		detail("to be skipped, except for those that the slot holds")
	}
}
