package advice

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgtype"

	"walrelay/postgres"
	"walrelay/postgres/table"
)

// Limits of the search for the writers' time zone.
const (
	zoneRows      = 100
	zoneStep      = 15 * time.Minute // every UTC offset is a multiple
	zoneTolerance = time.Minute      // for clock skew, and for the time that publishing takes
)

// Zone warns that the relay may read created_at in another time zone than its writers use.
type Zone struct {
	Text      string
	If        string // the condition under which SQL is the fix
	Otherwise string // what else the user can do
	name      string
}

// SQL returns the statement that makes a relay read the column in the writers' zone. role is quoted.
func (z *Zone) SQL(role string) string {
	return "ALTER ROLE " + role + " SET timezone = " + postgres.Literal(z.name)
}

// TimeZone returns nil if created_at is unambiguous, if the newest rows confirm the zone in which it is read, or if that is UTC and they do not contradict it.
// A column default proves nothing, because many drivers set the time zone of their sessions.
func TimeZone(ctx context.Context, conn *pgx.Conn, o *table.Outbox, info table.Info) (*Zone, error) {
	if info.Column(o.Columns.CreatedAt).TypeOID != pgtype.TimestampOID {
		return nil, nil
	}

	column := postgres.Ident(o.Columns.CreatedAt)
	times, err := readRowTimes(ctx, conn, o, info)
	if err != nil && !postgres.IsTimeout(err) && !postgres.IsPermissionDenied(err) {
		return nil, fmt.Errorf("read the newest times of %s: %w", o.Table, err)
	}

	if offset, evidence := writersOffset(times, info.Definition.Zone); evidence != "" {
		name, label := zoneOf(offset)
		return &Zone{
			Text: fmt.Sprintf("column %s has no time zone, and the relay reads it in %s, but writers seem to use %s: "+
				"%s, so the records and the lag have the wrong time",
				column, info.Definition.Zone, label, evidence),
			If:        "writers store " + label,
			Otherwise: "and restart the relay; if their zone is another or has daylight saving time, use its name, such as 'Europe/Berlin'",
			name:      name,
		}, nil
	}

	if !table.DiffersFromUTC(info.Definition.Zone, time.Now()) || times.confirm(info.Definition.Zone) {
		return nil, nil
	}

	return &Zone{
		Text: fmt.Sprintf("column %s has no time zone, so the relay reads it in %s: if writers use another zone, the records have the wrong time",
			column, info.Definition.Zone),
		If:        "writers store UTC",
		Otherwise: fmt.Sprintf("or ignore this warning if they store the time in %s", info.Definition.Zone),
		name:      "UTC",
	}, nil
}

// rowTimes has the greatest differences between created_at, read as UTC, and two other times. That of the mark is nil without one.
type rowTimes struct {
	now                 time.Time
	afterNow, afterMark *time.Duration
	markLacksZone       bool
}

func readRowTimes(ctx context.Context, conn *pgx.Conn, o *table.Outbox, info table.Info) (t rowTimes, err error) {
	mark := "NULL"
	if info.HasPublishedAt {
		mark = table.EventTimeSQL("l." + postgres.Ident(o.Columns.PublishedAt))
		t.markLacksZone = info.Column(o.Columns.PublishedAt).TypeOID == pgtype.TimestampOID
	}

	created := table.EventTimeSQL("l." + postgres.Ident(o.Columns.CreatedAt))
	list := fmt.Sprintf("%s AT TIME ZONE 'UTC', %s::timestamptz, %s", created, mark, info.Model.OwnSQL("l"))
	query := fmt.Sprintf(`/* walrelay:row-times */ SELECT now(), max(created - now()), max(created - mark)
FROM (%s) t (created, mark, own) WHERE own AND created < now() + interval '15 hours'`, o.RecentRowsSQL(info, list, zoneRows, sampledPages))

	err = postgres.WithShortTimeout(ctx, conn, func(tx pgx.Tx) error {
		return tx.QueryRow(ctx, query).Scan(&t.now, &t.afterNow, &t.afterMark)
	})
	return t, err
}

// offsetIn returns the UTC offset of a zone at about the time of the newest row, which must exist.
func (t rowTimes) offsetIn(zone *time.Location) time.Duration {
	_, seconds := t.now.Add(*t.afterNow).In(zone).Zone()
	return time.Duration(seconds) * time.Second
}

// confirm reports whether the marks show that writers use this zone, and not UTC.
func (t rowTimes) confirm(zone *time.Location) bool {
	return t.afterMark != nil && t.offsetIn(zone) != 0 && (*t.afterMark-t.offsetIn(zone)).Abs() <= zoneTolerance
}

// writersOffset returns the writers' UTC offset and the evidence for it, which is empty unless the rows contradict zone.
// A time in the past proves nothing by itself, so a zone further west shows only in rows that are marked.
func writersOffset(t rowTimes, zone *time.Location) (offset time.Duration, evidence string) {
	if t.afterNow == nil {
		return 0, ""
	}

	assumed := t.offsetIn(zone)
	if t.afterMark != nil {
		offset = t.afterMark.Round(zoneStep)
		isExact := (*t.afterMark - offset).Abs() <= zoneTolerance
		sameZone := t.markLacksZone && offset == 0 // another publisher may have stored its local time too
		switch shift := offset - assumed; {
		case !isExact || sameZone || !isOffsetInUse(offset) || hasOffset(zone, t.now, offset):
		case shift > 0:
			return offset, "the newest rows appear to be created " + hoursText(shift) + " after they were published"
		case shift <= -time.Hour: // a shorter delay is more likely a backlog
			return offset, "the newest rows all appear to be published at least " + hoursText(-shift) + " late"
		}
	}

	ahead := *t.afterNow - assumed
	if ahead < 2*zoneStep-zoneTolerance {
		return 0, ""
	}

	// The age of the newest row is unknown. Unless it has just been written, the next full hour is the likeliest offset.
	offset = t.afterNow.Round(2 * zoneStep)
	if (*t.afterNow - offset).Abs() > zoneTolerance {
		offset = (*t.afterNow + time.Hour/2).Round(time.Hour)
	}
	return offset, "the newest row is " + hoursText(ahead) + " in the future"
}

// isOffsetInUse tells a time zone from most delays that happen to be a multiple of zoneStep.
func isOffsetInUse(offset time.Duration) bool {
	fractional := []float64{-9.5, -3.5, -2.5, 3.5, 4.5, 5.5, 5.75, 6.5, 8.75, 9.5, 10.5, 12.75, 13.75}
	return offset >= -12*time.Hour && offset <= 14*time.Hour && (offset%time.Hour == 0 || slices.Contains(fractional, offset.Hours()))
}

// hasOffset reports whether the zone has that offset in winter or in summer. The newest rows can predate a change of the clocks.
func hasOffset(zone *time.Location, now time.Time, offset time.Duration) bool {
	return slices.ContainsFunc([]time.Month{time.January, time.July}, func(month time.Month) bool {
		_, seconds := time.Date(now.Year(), month, 1, 0, 0, 0, 0, zone).Zone()
		return offset == time.Duration(seconds)*time.Second
	})
}

func hoursText(d time.Duration) string {
	return strings.TrimSuffix(d.Round(time.Minute).String(), "0s")
}

// zoneOf returns PostgreSQL's name for a fixed UTC offset, which has the opposite sign, and the usual one.
func zoneOf(offset time.Duration) (name, label string) {
	if offset == 0 {
		return "UTC", "UTC"
	}

	format := func(d time.Duration) string {
		return time.Time{}.In(time.FixedZone("", int(d.Seconds()))).Format("UTC-07:00")
	}
	if offset%time.Hour == 0 {
		return fmt.Sprintf("Etc/GMT%+d", -offset/time.Hour), format(offset)
	}
	return format(-offset), format(offset)
}
