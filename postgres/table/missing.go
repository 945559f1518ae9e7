package table

import (
	"fmt"
	"slices"
	"strings"

	"walrelay/decoder"
	"walrelay/internal/plain"
	"walrelay/internal/spelling"
)

// UnknownColumn is a setting that names an optional column which the table lacks.
type UnknownColumn struct {
	Variable string
	Warning  string
	Remedy   string
}

// UnknownColumns returns the optional columns that were chosen explicitly and do not exist. The relay
// publishes without them, so a misspelt name would otherwise go unnoticed.
func (o *Outbox) UnknownColumns(info Info) (all []UnknownColumn) {
	c := o.Columns
	for _, s := range []struct {
		standard, name string
		fields         bool // name can be column.field
		effect         string
	}{
		{"headers", c.Headers, true, "records get no headers from it"},
		{"topic", c.Topic, true, "rows cannot choose their topic"},
		{"partition_key", c.PartitionKey, true, "the record key falls back to the aggregate id"},
		{"created_at", c.CreatedAt, false, "rows have no creation time"},
		{"published_at", c.PublishedAt, false, "rows have no publication time"},
		{"attempts", c.Attempts, false, "halts are not counted in the row"},
		{"error", c.Error, false, "the reason for a halt is not stored in the row"},
	} {
		at, _ := decoder.Locate(info.Columns, s.name)
		exists := info.HasColumn(s.name) || (s.fields && at >= 0)
		if exists || slices.Contains([]string{"", decoder.None, s.standard}, s.name) {
			continue
		}

		column := s.name
		field := ""
		if dot := strings.Index(s.name, "."); s.fields && dot > 0 {
			column = s.name[:dot]
			field = s.name[dot:]
		}

		variable := "OUTBOX_COLUMN_" + strings.ToUpper(s.standard)
		remedy := "correct the name, which is case-sensitive"
		if near := similarColumn(column, o.candidateColumns(info, s.standard, field)); near != "" {
			remedy = fmt.Sprintf("set %s=%s if you meant that column", variable, plain.Quote(near+field))
		}

		all = append(all, UnknownColumn{
			Variable: variable,
			Warning:  fmt.Sprintf("%s names the column %q, which table %s does not have, so %s", variable, column, o.Table, s.effect),
			Remedy:   fmt.Sprintf("%s; or add the column; or set %s=- if you need none", remedy, variable),
		})
	}
	return all
}

// candidateColumns omits the columns that have another job, because a wrong suggestion would change the records
// without a further warning. A field can be part of any column, and the key can be the aggregate id.
func (o *Outbox) candidateColumns(info Info, setting, field string) (names []string) {
	c := o.Columns
	taken := []string{c.ID, c.EventID, c.AggregateType, c.AggregateID, c.EventType, c.Payload, c.Headers, c.Topic, c.PartitionKey,
		c.CreatedAt, c.PublishedAt, c.Attempts, c.Error}
	for _, column := range info.Columns {
		shared := field != "" || (setting == "partition_key" && column.Name == c.AggregateID)
		if shared || !slices.Contains(taken, column.Name) {
			names = append(names, column.Name)
		}
	}
	return names
}

// similarColumn returns the column of which name is probably a misspelling, or "".
func similarColumn(name string, columns []string) string {
	var lower []string
	for _, column := range columns {
		lower = append(lower, strings.ToLower(column))
	}

	near, distance := spelling.Nearest(strings.ToLower(name), lower)
	tolerance := max(2, (len(near)+2)/3) // a third of the name, which allows for a forgotten _id
	if distance > tolerance || distance >= len(name) {
		return ""
	}
	return columns[slices.Index(lower, near)]
}

// InspectAdvice suggests walrelay inspect for this table.
func (o *Outbox) InspectAdvice() string {
	return fmt.Sprintf("run %s, which proposes settings for the table", o.Command("inspect "+plain.Quote(o.Table.String())))
}
