package table

import (
	"cmp"
	"fmt"
	"slices"
	"strings"

	"walrelay/internal/rowstatus"
	"walrelay/postgres"
)

// OwnSQL returns the SQL condition that a row belongs to this relay, whether or not it is published. It consists of the
// conditions of OUTBOX_PENDING that do not change, such as destination=kafka. row is an optional table alias.
func (m Model) OwnSQL(row string) string {
	return m.allInStatusSQL(m.own, row)
}

// ownConditions returns the conditions of OwnSQL. A time, such as the end of a lease, also tells a row's stage.
func (info *Info) ownConditions() []rowstatus.Column {
	m := info.Model
	return slices.DeleteFunc(slices.Clone(m.pending), func(s rowstatus.Column) bool {
		return s.IsStage() || s.Name == m.publishedAt || info.holdsTime(s.Name) || hasStatusColumn(m.published, s.Name)
	})
}

// PublishedStateSQL returns the SQL condition that a row alias has the values of OUTBOX_PUBLISHED, or "" if none of
// them identifies a published row. The time of the mark does so only in a column that OUTBOX_PENDING reads.
func (m Model) PublishedStateSQL(row string) string {
	var all []string
	for _, s := range m.published {
		switch {
		case !slices.Contains(m.markTimes, s.Name):
			all = append(all, m.inStatusSQL(s, row))
		case hasStatusColumn(m.pending, s.Name):
			column := row + "." + postgres.Ident(s.Name)
			pending := m.pending[slices.IndexFunc(m.pending, func(p rowstatus.Column) bool { return p.Name == s.Name })]
			all = append(all, column+" IS NOT NULL AND ("+m.inStatusSQL(pending, row)+") IS NOT TRUE")
		}
	}
	return strings.Join(all, " AND ")
}

func hasStatusColumn(columns []rowstatus.Column, name string) bool {
	return slices.ContainsFunc(columns, func(c rowstatus.Column) bool { return c.Name == name })
}

// MarkedSQL returns the SQL condition that row l shows that it was published. A draft or a zero time does not.
func (o *Outbox) MarkedSQL(info Info) string {
	marked := "false"
	if info.HasPublishedAt {
		marked = "l." + postgres.Ident(o.Columns.PublishedAt) + " > '1971-01-01'"
	}

	m := info.Model
	return fmt.Sprintf("(%s) IS NOT TRUE AND %s AND %s AND %s",
		m.PendingSQL("l"), cmp.Or(m.PublishedStateSQL("l"), marked), m.OwnSQL("l"), cmp.Or(info.Definition.PublicationFilter, "true"))
}
