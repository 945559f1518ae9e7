package advice

import (
	"fmt"

	"walrelay/postgres"
	"walrelay/postgres/table"
)

// Zone warns that the relay may read created_at in another time zone than its writers use.
type Zone struct {
	Text      string
	Otherwise string // what to do if writers store local time
}

// TimeZone returns nil if created_at is unambiguous or is read as UTC. A column default proves
// nothing, because many drivers set the time zone of their sessions.
func TimeZone(o *table.Outbox, info table.Info) *Zone {
	column := o.AmbiguousTimeColumn(info)
	if column == "" {
		return nil
	}

	return &Zone{
		Text: fmt.Sprintf("column %s has no time zone, so the relay reads it in %s: if writers use another zone, the records have the wrong time",
			postgres.Ident(column), info.Definition.Zone),
		Otherwise: fmt.Sprintf("or ignore this warning if they store the time in %s", info.Definition.Zone),
	}
}

// UseUTCSQL returns the statement that makes a relay read such a column as UTC. role is quoted.
func UseUTCSQL(role string) string { return "ALTER ROLE " + role + " SET timezone = 'UTC'" }
