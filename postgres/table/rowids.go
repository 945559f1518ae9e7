package table

import (
	"fmt"
	"regexp"
	"slices"

	"walrelay/internal/plain"
	"walrelay/postgres"
	"walrelay/postgres/deadletter/writesql"
)

// coarseTime matches types in which consecutive transactions commonly have the same time.
var coarseTime = regexp.MustCompile(`^timestamp\([012]\)`)

// insertionOrder returns the ORDER BY expressions, over alias l, for a table whose ids do not
// increase. created names the creation time column, or is empty.
//
// Rows inserted under a savepoint have their own xmin, but share now(), the commit timestamp and
// the command counter (cmin) with their transaction. Sorting by xmin could reorder them, so it is
// used only if nothing else separates transactions. Within one statement, only ctid gives an order.
func insertionOrder(created string, createdType columnType) []string {
	const committed = "case when (select current_setting('track_commit_timestamp')::boolean) then pg_xact_commit_timestamp(l.xmin) end"
	var order []string
	if created != "" {
		order = append(order, "l."+postgres.Ident(created))
	}

	order = append(order, "coalesce("+committed+", '-infinity')")
	switch {
	case created == "" || coarseTime.MatchString(createdType.name):
		order = append(order, "case when "+committed+" is null then -age(l.xmin) end")
	case !createdType.notNull: // the rows that predate the column have no time
		order = append(order, "case when "+order[0]+" is null and "+committed+" is null then -age(l.xmin) end")
	}

	return append(order, "l.cmin::text::bigint", "l.ctid")
}

// ReusableIDs reports whether only an integer identifies a row, so that no column distinguishes a
// new row from an old one after TRUNCATE … RESTART IDENTITY. See IDGeneration.
func (m Model) ReusableIDs() bool {
	return m.HasIntegerID() && m.Keys.ID.Name != "" && m.Keys.SecondaryKey == m.Keys.ID
}

// AdviseIdentity returns a warning and its fix if the table has ReusableIDs.
func (o *Outbox) AdviseIdentity(info Info) (warning, remedy string) {
	if !info.Model.ReusableIDs() {
		return "", ""
	}

	warning = fmt.Sprintf("only the integer %q identifies a row of %s: if its sequence is restarted, events can be duplicated, "+
		"and if ids are reused in another way, such as setval, a new event can be mistaken for a published one and skipped",
		o.Columns.ID, o.Table)
	for _, column := range []string{o.Columns.EventID, o.Columns.CreatedAt} {
		if slices.Contains(info.added, column) && (column == o.Columns.EventID || info.Model.types[column].notNull) {
			return warning, o.recreateDeadLettersRemedy(column)
		}
	}

	if info.HasColumn(o.Columns.CreatedAt) {
		return warning, postgres.ShowSQL("ALTER TABLE %s ALTER %s SET NOT NULL", o.Table.SQL(), postgres.Ident(o.Columns.CreatedAt))
	}

	column := info.UnusedName("created_at")
	add := "ADD " + column + " timestamptz NOT NULL DEFAULT now()"
	sql := fmt.Sprintf("ALTER TABLE %s %s", o.Table.SQL(), add)
	if !info.DeadLetterNameTaken {
		sql = fmt.Sprintf("BEGIN; %s; ALTER TABLE IF EXISTS %s %s; COMMIT", sql, o.Table.DeadLetters().SQL(), add)
	}
	return warning, postgres.ShowSQL("%s", sql) + "restart with OUTBOX_COLUMN_CREATED_AT=" + column
}

// recreateDeadLettersRemedy explains how an added column becomes the secondary key.
func (o *Outbox) recreateDeadLettersRemedy(column string) string {
	return fmt.Sprintf("column %q can identify rows once the dead-letter table has it: %s", column, o.recreateDeadLettersSteps(""))
}

// recreateDeadLettersSteps gives the dead-letter table the current columns of the outbox. setting, if any, must change meanwhile.
func (o *Outbox) recreateDeadLettersSteps(setting string) string {
	steps := "resolve all dead letters, stop the relays, and drop the dead-letter table:" +
		postgres.ShowSQL("%s", postgres.DoBlock(writesql.DropResolved(o.Table.DeadLetters().SQL())))
	if setting != "" {
		steps += "set " + setting + ", and "
	}

	return steps + "with an administrator's DATABASE_URL and the name of the relay's role, run: " +
		o.Command("migrate up") + " && " + o.Command("migrate role --name "+plain.Quote(o.Database.User)) + ` | psql "$DATABASE_URL"`
}
