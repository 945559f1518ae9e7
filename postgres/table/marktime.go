package table

import (
	"context"
	"fmt"
	"math"
	"regexp"
	"slices"
	"strings"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgtype"

	"walrelay/internal/rowstatus"
	"walrelay/postgres"
)

var (
	// currentTime matches SQL's names for the current time. Sessions run in UTC, so a conversion to UTC changes nothing.
	currentTime = regexp.MustCompile(`(?i)^(now|(now|(clock|statement|transaction)_timestamp)\(\s*\)|(current_|local)timestamp(\(\d?\))?)` +
		`( at time zone 'utc')?$`)

	// relativeTime matches the words that PostgreSQL replaces in a literal when it prepares a statement.
	relativeTime = regexp.MustCompile(`(?i)\b(now|today|tomorrow|yesterday)\b`)
)

func (info *Info) isTimestamp(column string) bool {
	return slices.Contains([]uint32{pgtype.TimestamptzOID, pgtype.TimestampOID}, info.Column(column).TypeOID)
}

func (info *Info) holdsTime(column string) bool {
	return info.isTimestamp(column) || slices.Contains([]uint32{pgtype.DateOID, pgtype.TimeOID, pgtype.TimetzOID}, info.Column(column).TypeOID)
}

// readMarks sets the assignments that mark a row.
func (o *Outbox) readMarks(ctx context.Context, conn *pgx.Conn, info *Info) error {
	m := &info.Model
	if info.HasPublishedAt {
		m.publishedAt = o.Columns.PublishedAt
		m.markTimes = []string{m.publishedAt}
	}

	var constants []string
	for _, s := range m.published {
		switch value := s.Values[0]; {
		case value == nil:
			constants = append(constants, postgres.Ident(s.Name)+" = NULL")
		case !info.holdsTime(s.Name) || !currentTime.MatchString(*value):
			constants = append(constants, postgres.Ident(s.Name)+" = "+postgres.Literal(*value))
		case s.Name != m.publishedAt:
			m.markTimes = append(m.markTimes, s.Name)
		}
	}

	at, err := o.markTimeSQL(ctx, conn, info)
	if err != nil {
		return err
	}

	for _, column := range m.markTimes {
		m.marks = append(m.marks, postgres.Ident(column)+" = "+at)
	}

	m.marks = append(m.marks, constants...)
	return nil
}

// checkTimeValues refuses the values of a setting that name a time which the column would not get.
func (info *Info) checkTimeValues(variable, setting string, columns []rowstatus.Column) (problems []error) {
	for _, s := range columns {
		if variable == "OUTBOX_PUBLISHED" && slices.Contains(info.Model.markTimes, s.Name) {
			continue
		}

		for _, value := range s.Values {
			switch {
			case value == nil || !info.HasColumn(s.Name):
			case info.holdsTime(s.Name) && relativeTime.MatchString(*value):
				problems = append(problems, &postgres.FatalError{
					Reason: fmt.Sprintf("%s: %s=%s would be evaluated only once", variable, s.Name, *value),
					Remedy: "remove the pair; only OUTBOX_PUBLISHED can use the current time, as " + s.Name + "=now()",
				})
			case currentTime.MatchString(*value) && !strings.EqualFold(*value, "now") && !strings.Contains(setting, `"`+*value+`"`):
				problems = append(problems, &postgres.FatalError{
					Reason: fmt.Sprintf("%s: column %q has no date or time type, so it cannot hold the time %s", variable, s.Name, *value),
					Remedy: fmt.Sprintf(`remove the pair, or write %s="%s" if the column holds exactly that text`, s.Name, *value),
				})
			}
		}
	}
	return problems
}

// timeChecksSQL lists the other columns that share a CHECK constraint with one of the columns $2, in the table or a partition.
var timeChecksSQL = `/* walrelay:time-checks */
SELECT DISTINCT other.attname::text, quote_ident(other.attname), quote_ident(own.attname), own.atttypmod, pg_get_constraintdef(k.oid)
FROM pg_constraint k JOIN pg_attribute own ON own.attrelid = k.conrelid AND own.attnum = ANY (k.conkey) AND own.attname = ANY ($2::text[])
JOIN pg_attribute other ON other.attrelid = k.conrelid AND other.attnum = ANY (k.conkey) AND other.attnum <> own.attnum
WHERE k.conrelid = ANY (` + TreeSQL("$1::oid") + `) AND k.contype = 'c' AND (k.conislocal OR k.conrelid = $1::oid) ORDER BY 1, 4`

// markTimeSQL returns the time that a mark writes. That is now(), unless a CHECK constraint requires a later
// time than another column's, which a writer may have taken from a clock that is ahead.
func (o *Outbox) markTimeSQL(ctx context.Context, conn *pgx.Conn, info *Info) (string, error) {
	if !info.hasRowChecks {
		return "now()", nil
	}

	times := []string{"now()"}
	var other, otherSQL, ownSQL, check string
	var digits int // of the column's fractional seconds, or -1 for the default
	fields := []any{&other, &otherSQL, &ownSQL, &digits, &check}
	err := postgres.Query(ctx, conn, timeChecksSQL, info.TableOID, info.Model.markTimes).ForEach(fields, func() error {
		isBound := other == o.Columns.CreatedAt || requiresOrder(check, otherSQL, ownSQL)
		if !isBound || !info.isTimestamp(other) || slices.Contains(info.Model.markTimes, other) {
			return nil
		}

		// One more unit of the column's precision satisfies a strict comparison, and survives rounding.
		micros := 1
		if digits >= 0 {
			micros = int(math.Pow10(6 - digits))
		}

		bound := fmt.Sprintf("%s + interval '%d microseconds'", postgres.Ident(other), micros)
		if !slices.Contains(times, bound) {
			times = append(times, bound)
		}
		return nil
	})
	if err != nil {
		return "", fmt.Errorf("read the constraints of %s: %w", o.Table, err)
	}

	if len(times) == 1 {
		return "now()", nil
	}
	return "greatest(" + strings.Join(times, ", ") + ")", nil
}

// requiresOrder reports whether a constraint, as PostgreSQL prints it, compares two columns and requires this order.
func requiresOrder(check, earlier, later string) bool {
	operand := func(name string) string { return `\(*` + regexp.QuoteMeta(name) + `(\)::[a-z ]+)?` }
	pattern := fmt.Sprintf(`\((%[2]s >=? %[1]s|%[1]s <=? %[2]s)[) ]`, operand(earlier), operand(later))
	return regexp.MustCompile(pattern).MatchString(check)
}
