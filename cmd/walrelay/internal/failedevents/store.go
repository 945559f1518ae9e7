package failedevents

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/jackc/pgerrcode"
	"github.com/jackc/pgx/v5"

	"walrelay/internal/commalist"
	"walrelay/outbox"
	"walrelay/postgres"
)

const deadLetterSuffix = "_dead_letter"

// filter selects the events that match every field that is set. A list matches if any element does.
type filter struct {
	consumers, eventIDs, topics, keys []string
	since, until                      *time.Time
	olderThan                         *time.Duration // by the database's clock
	limit                             int            // 0 means no limit
}

func (f filter) isEmpty() bool {
	return len(f.consumers)+len(f.eventIDs)+len(f.topics)+len(f.keys) == 0 && f.since == nil && f.until == nil && f.olderThan == nil
}

// selectsWholeKeys reports whether the filter selects either all events of a key or none.
func (f filter) selectsWholeKeys() bool {
	return f.eventIDs == nil && f.since == nil && f.until == nil && f.olderThan == nil && f.limit == 0
}

// The conditions of a filter on keys, and on their events. They take the filter's arguments, of which $8 is the limit.
const (
	keyMatchesSQL   = `($1::text[] is null or consumer = any($1)) and ($3::text[] is null or topic = any($3)) and ($4::text[] is null or key = any($4))`
	eventMatchesSQL = `($2::text[] is null or event_id = any($2)) and ($7::interval is null or set_aside_at < now() - $7)
		and ($5::timestamptz is null or set_aside_at >= $5) and ($6::timestamptz is null or set_aside_at < $6)`
)

func (f filter) arguments() []any {
	return []any{f.consumers, f.eventIDs, f.topics, f.keys, f.since, f.until, f.olderThan, f.limit}
}

// eventColumns are all that a list needs, so that a monitoring role needs no access to payloads and headers.
const eventColumns = "id, consumer, event_id, topic, key, reason, attempts, set_aside_at"

func (e *event) destinations() []any {
	return []any{&e.Row, &e.Consumer, &e.EventID, &e.Topic, &e.Key, &e.Error, &e.Attempts, &e.StoredAt}
}

// store reads and discards the failed events of an inbox.
type store struct {
	conn  *pgx.Conn
	inbox outbox.Table
}

// object returns the quoted name of one of the inbox's tables or functions.
func (s store) object(suffix string) string {
	return outbox.Table{Schema: s.inbox.Schema, Name: outbox.Suffixed(s.inbox.Name, suffix)}.SQL()
}

// totals describes the blocked keys that match a filter, regardless of its limit.
type totals struct {
	keys, events int
	matching     int // of those events
	oldest       time.Time
}

// firstEvents returns the first event of each key that has a matching event and at least minEvents in all, oldest first.
func (s store) firstEvents(ctx context.Context, f filter, minEvents int) (events []*event, sum totals, err error) {
	// OFFSET keeps the planner from reading the whole table again for the join.
	sql := fmt.Sprintf(`
		select l.*, events - 1, all_keys, all_events, all_matching, all_oldest
		from (
			select first, events, count(*) over () as all_keys, sum(events::integer) over () as all_events,
				sum(matching::integer) over () as all_matching, min(oldest) over () as all_oldest
			from (
				select min(id) as first, count(*) as events, count(*) filter (where %[4]s) as matching, min(set_aside_at) as oldest
				from %[1]s where %[3]s
				group by key collate "C", topic collate "C", consumer, case when key is null then id end) keys
			where matching > 0 and events >= $9
			order by first limit nullif($8::bigint, 0)) page,
			lateral (select %[2]s from %[1]s where id = first offset 0) l
		order by first`, s.object(deadLetterSuffix), eventColumns, keyMatchesSQL, eventMatchesSQL)

	var e event
	rows := postgres.Prepared(ctx, s.conn, sql, append(f.arguments(), minEvents)...)
	err = rows.ForEach(append(e.destinations(), &e.Blocks, &sum.keys, &sum.events, &sum.matching, &sum.oldest), func() error {
		e.classify()
		events = append(events, new(e))
		return nil
	})
	return events, sum, s.listHint(err)
}

// events returns the matching events, oldest first.
func (s store) events(ctx context.Context, f filter) (events []*event, err error) {
	sql := fmt.Sprintf("select %s from %s where %s and %s order by id limit nullif($8::bigint, 0)",
		eventColumns, s.object(deadLetterSuffix), keyMatchesSQL, eventMatchesSQL)

	var e event
	err = postgres.Prepared(ctx, s.conn, sql, f.arguments()...).ForEach(e.destinations(), func() error {
		events = append(events, new(e))
		return nil
	})
	if err != nil {
		return nil, s.listHint(err)
	}

	if f.selectsWholeKeys() {
		link(events, blockersAmong(events))
		return events, nil
	}

	const fewEvents = 1000 // for more, it is faster to group all keys than to name them
	f.limit = 0
	if len(events) <= fewEvents {
		f.keys = keysOf(events)
	}

	blockers, _, err := s.firstEvents(ctx, f, 2)
	if err != nil {
		return nil, err
	}

	link(events, blockers)
	return events, nil
}

// record returns the headers and the payload of an event, or pgx.ErrNoRows if it is gone.
func (s store) record(ctx context.Context, row int64) (headers *string, payload []byte, err error) {
	sql := "select headers::text, payload from " + s.object(deadLetterSuffix) + " where id = $1"
	err = postgres.Prepared(ctx, s.conn, sql, row).Scan(&headers, &payload)
	return headers, payload, s.grantHint(err, "SELECT ON "+s.object(deadLetterSuffix))
}

// explain adds the fix to an error about a missing table or function.
func (s store) explain(ctx context.Context, err error) error {
	switch {
	case postgres.IsUnresolvedInFunction(err): // in a trigger, for example
		return err
	case postgres.HasCode(err, pgerrcode.UndefinedTable, pgerrcode.InvalidSchemaName):
		return s.missingInboxError(ctx)
	case postgres.HasCode(err, pgerrcode.UndefinedFunction):
		return fmt.Errorf("%w\nupgrade the inbox, with a URL of its owner in OWNER: walrelay migrate inbox%s | psql \"$OWNER\" -v ON_ERROR_STOP=1",
			err, tableFlag(s.inbox))
	}
	return err
}

// grantHint adds to a permission error the statement that grants a privilege, such as "SELECT ON t".
func (s store) grantHint(err error, privilege string) error {
	if !postgres.IsPermissionDenied(err) {
		return err
	}

	role := postgres.Ident(s.conn.Config().User)
	return fmt.Errorf("%w: as the inbox's owner, run%s", err,
		postgres.ShowSQL("GRANT USAGE ON SCHEMA %s TO %s; GRANT %s TO %s", postgres.Ident(s.inbox.Schema), role, privilege, role))
}

// listHint is grantHint for the columns of a list.
func (s store) listHint(err error) error {
	return s.grantHint(err, "SELECT ("+eventColumns+") ON "+s.object(deadLetterSuffix))
}

// missingInboxError names the inboxes that the database has instead.
func (s store) missingInboxError(ctx context.Context) error {
	others, err := postgres.Collect(postgres.Prepared(ctx, s.conn, `
		select n.nspname || '.' || left(c.relname, -length($1))
		from pg_class c join pg_namespace n on n.oid = c.relnamespace join pg_attribute a on a.attrelid = c.oid
		where c.relkind = 'r' and right(c.relname, length($1)) = $1 and a.attname = 'set_aside_at' order by 1`, deadLetterSuffix), pgx.RowTo[string])

	missing := fmt.Sprintf("database %q has no inbox %s", s.conn.Config().Database, s.inbox)
	if len(others) > 0 {
		return fmt.Errorf("%s: add --table with one of %s", missing, commalist.Join(others, 5))
	}
	return errors.Join(fmt.Errorf("%s: set DATABASE_URL to the consumer's database, or install the inbox with walrelay migrate inbox%s",
		missing, tableFlag(s.inbox)), err)
}
