package histories

import (
	"fmt"
	"slices"
)

// A change updates the description of the table and returns its SQL. If it does not apply, it returns "".
type change func(*table) string

type migration struct {
	name  string
	apply change
}

// Adding or moving an entry changes the history of every seed.
var migrations = []migration{
	{"vacuum-full", func(*table) string { return "VACUUM FULL outbox" }},
	{"add-nullable", addColumn("text")},
	{"add-not-null", addColumn("text NOT NULL DEFAULT 'none'")},
	{"add-volatile", addColumn("uuid NOT NULL DEFAULT gen_random_uuid()")},
	{"drop-spare", onColumn(spare, dropSpare)},

	{"rename-spare", rename(spare)},
	{"rename-id", rename(rowID)},
	{"rename-event-id", rename(eventID)},
	{"rename-key", rename(aggregateID)},
	{"rename-payload", rename(payload)},
	{"rename-created", rename(createdAt)},
	{"rename-published", rename(publishedAt)},
	{"rename-status", rename(status)},

	{"replace-payload", onColumn(payload, replace)},
	{"replace-key", onColumn(aggregateID, replace)},
	{"swap-payload", onColumn(payload, swap)},

	{"id-bigint", convert(rowID, "bigint", "int")},
	{"id-uuid", convert(rowID, "uuid", "varchar(36)", "text")},
	{"id-text", convert(rowID, "text", "varchar(36)", "uuid")},
	{"event-id-uuid", convert(eventID, "uuid", "text", "varchar(64)")},
	{"event-id-varchar", convert(eventID, "varchar(64)", "text", "uuid")},
	{"key-uuid", convert(aggregateID, "uuid", "text", "varchar(255)", "varchar(64)")},
	{"key-text", convert(aggregateID, "text", "uuid", "varchar(255)")},
	{"key-varchar", convert(aggregateID, "varchar(64)", "text", "uuid")},
	{"payload-jsonb", convert(payload, "jsonb", "text", "json", "varchar(8000)")},
	{"payload-text", convert(payload, "text", "jsonb", "json", "varchar(8000)")},
	{"created-tz", convert(createdAt, "timestamptz", "timestamp")},
	{"created-precision-6", convert(createdAt, "timestamp(6)", "timestamp")},
	{"created-precision-3", convert(createdAt, "timestamptz(3)", "timestamp", "timestamptz")},
	{"published-tz", convert(publishedAt, "timestamptz", "timestamp")},

	{"enum-add", onColumn(eventType, addEventType)},
	{"enum-rename", onColumn(eventType, renameEventType)},
	{"enum-text", convert(eventType, "text", "kind")},

	{"status-enum", onColumn(status, convertStatusToEnum)},
	{"relabel-status", onColumn(status, relabelStatus)},
	{"new-status", addStatus},
	{"new-condition", addTarget},
	{"drop-status", onColumn(status, dropStatus)},
	{"restore-status", restoreStatus},
}

// onColumn returns a change that applies only if the table has a column for the field.
func onColumn(f field, apply func(*table, *column) string) change {
	return func(t *table) string {
		if !t.has(f) || t.statusDropped {
			return ""
		}
		return apply(t, t.columns[f])
	}
}

func addColumn(definition string) change {
	return func(t *table) string { return "ALTER TABLE outbox ADD " + t.unusedName("extra") + " " + definition }
}

func dropSpare(t *table, c *column) string {
	delete(t.columns, spare)
	return "ALTER TABLE outbox DROP " + c.name
}

func rename(f field) change {
	return onColumn(f, func(t *table, c *column) string {
		former := c.name
		c.setName(t.unusedName(former))
		return "ALTER TABLE outbox RENAME " + former + " TO " + c.name
	})
}

func convert(f field, to string, from ...string) change {
	return onColumn(f, func(_ *table, c *column) string {
		if !slices.Contains(from, c.typ) {
			return ""
		}

		c.typ = to
		return fmt.Sprintf("ALTER TABLE outbox ALTER %s TYPE %s USING %[1]s::%[2]s", c.name, to)
	})
}

// replace moves the values to a new column.
func replace(t *table, c *column) string {
	former := c.name
	c.setName(t.unusedName(former))
	return fmt.Sprintf("ALTER TABLE outbox ADD %s %s; UPDATE outbox SET %[1]s = %[3]s; ALTER TABLE outbox DROP %[3]s", c.name, c.typ, former)
}

// swap is like replace, but the new column takes the name of the old one.
func swap(t *table, c *column) string {
	temporary := &column{name: c.name, typ: c.typ}
	sql := replace(t, temporary)
	return sql + "; ALTER TABLE outbox RENAME " + temporary.name + " TO " + c.name
}

func addEventType(t *table, c *column) string {
	if c.typ != "kind" {
		return ""
	}

	t.eventTypeName = t.unusedName("Added")
	return "ALTER TYPE kind ADD VALUE '" + t.eventTypeName + "'"
}

// renameEventType keeps the former label as a prefix, by which the check recognizes the new one.
func renameEventType(t *table, c *column) string {
	if c.typ != "kind" {
		return ""
	}

	former := t.eventTypeName
	t.eventTypeName = t.unusedName(former)
	return "ALTER TYPE kind RENAME VALUE '" + former + "' TO '" + t.eventTypeName + "'"
}

func convertStatusToEnum(t *table, c *column) string {
	if c.typ != "text" {
		return ""
	}

	c.typ = "outbox_status"
	return fmt.Sprintf("CREATE TYPE outbox_status AS ENUM ('%s', 'SENT'); "+
		"ALTER TABLE outbox ALTER %s DROP DEFAULT, ALTER %[2]s TYPE outbox_status USING %[2]s::outbox_status, ALTER %[2]s SET DEFAULT '%[1]s'",
		t.pendingStatus, c.name)
}

// relabelStatus does not add the former label to an enum again, because the relay must advise that.
func relabelStatus(t *table, c *column) string {
	if t.pendingStatus != "NEW" {
		return ""
	}

	t.formerStatus = "NEW"
	t.pendingStatus = "PENDING"
	if c.typ == "outbox_status" {
		return "ALTER TYPE outbox_status RENAME VALUE 'NEW' TO 'PENDING'"
	}
	return fmt.Sprintf("ALTER TABLE outbox ALTER %s SET DEFAULT 'PENDING'; UPDATE outbox SET %[1]s = 'PENDING' WHERE %[1]s = 'NEW'", c.name)
}

// addStatus adds a status column, which takes over from a boolean or from published_at.
func addStatus(t *table) string {
	if t.statusDropped || t.sentStatus == "SENT" {
		return ""
	}

	sql := "ALTER TABLE outbox ADD status text NOT NULL DEFAULT 'NEW'"
	switch {
	case t.has(status):
		sql += fmt.Sprintf("; UPDATE outbox SET status = 'SENT' WHERE %s; ALTER TABLE outbox DROP %[1]s", t.name(status))
	case t.has(publishedAt):
		sql += fmt.Sprintf("; UPDATE outbox SET status = 'SENT' WHERE %s IS NOT NULL", t.name(publishedAt))
	}

	t.columns[status] = &column{name: "status", typ: "text"}
	t.pendingStatus = "NEW"
	t.sentStatus = "SENT"
	return sql
}

func addTarget(t *table) string {
	if t.has(target) {
		return ""
	}

	t.columns[target] = &column{name: "target", typ: "text"}
	return "ALTER TABLE outbox ADD target text NOT NULL DEFAULT 'kafka'"
}

func dropStatus(t *table, c *column) string {
	t.statusDropped = true
	return fmt.Sprintf("LOCK outbox; CREATE TABLE saved AS SELECT %s AS id, %s AS status FROM outbox; ALTER TABLE outbox DROP %[2]s", t.name(rowID), c.name)
}

// restoreStatus adds the column with the pending default, as the manual advises, and puts the saved values back.
func restoreStatus(t *table) string {
	if !t.statusDropped {
		return ""
	}

	t.statusDropped = false
	c := t.columns[status]
	return fmt.Sprintf("ALTER TABLE outbox ADD %s %s NOT NULL DEFAULT '%s'; "+
		"UPDATE outbox o SET %[1]s = s.status FROM saved s WHERE s.id = o.%[4]s; DROP TABLE saved", c.name, c.typ, t.pendingStatus, t.name(rowID))
}
