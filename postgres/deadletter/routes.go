package deadletter

import (
	"bytes"
	"context"
	"fmt"
	"slices"
	"strconv"
	"unicode/utf8"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgtype"

	"walrelay/decoder"
	"walrelay/outbox"
	"walrelay/postgres"
	"walrelay/postgres/deadletter/writesql"
	"walrelay/postgres/table"
)

// Route is the topic and key of a dead letter, which decide what it blocks and what blocks it. The
// table caches the router's result. The row or the settings may have changed since, so each session
// routes the dead letters again before it uses that cache.
type Route struct {
	DeadLetter int64
	Topic      string // "" if unknown
	Key        []byte // in the table's KeyFormat; nil if there is none or it is unknown
	KeyUnknown bool
}

// Equal reports whether two routes have the same topic and key.
func (r Route) Equal(other Route) bool { return r.Topic == other.Topic && r.SameKey(other) }

// SameKey reports whether two routes have the same key.
func (r Route) SameKey(other Route) bool {
	return r.KeyUnknown == other.KeyUnknown && (r.Key == nil) == (other.Key == nil) && bytes.Equal(r.Key, other.Key)
}

// KeyFormat converts a record key to the text in the column letter_key.
type KeyFormat struct {
	padded bool // the key may be a char(n), whose padding is not stored
	ascii  bool // the key may have characters that the database's encoding lacks
}

// Stored returns the key as it is stored. A key that PostgreSQL cannot store as text, which a JSON
// escape or a bytea can produce, is quoted.
func (f KeyFormat) Stored(key []byte) []byte {
	for f.padded && len(key) > 0 && key[len(key)-1] == ' ' {
		key = key[:len(key)-1]
	}

	if !utf8.Valid(key) || slices.ContainsFunc(key, func(c byte) bool { return c == 0 || f.ascii && c >= utf8.RuneSelf }) {
		return strconv.AppendQuoteToASCII(nil, string(key))
	}
	return key
}

func (s *Schema) keyFormat(encoding string) (f KeyFormat) {
	for _, setting := range []string{s.names.PartitionKey, s.names.AggregateID} {
		if at, path := decoder.Locate(s.Columns, setting); at >= 0 {
			f.padded = f.padded || s.Columns[at].TypeOID == pgtype.BPCharOID
			f.ascii = f.ascii || (path != nil || s.Columns[at].TypeOID == pgtype.ByteaOID) && !writesql.AcceptsUnicode(encoding)
		}
	}
	return f
}

// useShardKey makes dead letters store the key that PostgreSQL has used to assign their rows to a
// shard. It equals the router's key, and is known even if the relay cannot read the row.
func (s *Schema) useShardKey(o *table.Outbox, info table.Info) (err error) {
	s.Writes.Key, err = o.ShardKeyOfSQL(info, "(w.o).")
	s.Writes.InStream = o.Shard.OwnsSQL(s.Writes.Key)
	return err
}

// routeColumns are the names in Columns of the parts of the stored Route.
var routeColumns = []string{"letter_stored_number", "letter_stored_topic", "letter_stored_key", "letter_stored_key_unknown"}

func (s *Schema) routeSQL(alias, name string) string {
	parts := []string{alias + ".letter", alias + ".letter_topic", alias + ".letter_key", s.keyUnknownSQL(alias)}
	return parts[slices.Index(routeColumns, name)] + "::text"
}

// keyUnknownSQL returns the condition that the key of a dead letter cannot be determined.
func (s *Schema) keyUnknownSQL(alias string) string {
	return fmt.Sprintf("(%[1]s.letter_key IS NULL AND %[1]s.letter_rest -> 'key_unknown' IS NOT NULL)", alias)
}

// ForRouting returns the schema for reading what the router needs for the topic and key, together
// with the StoredRoute.
func (s *Schema) ForRouting() *Schema {
	routing := s.ForPublishing()
	routing.routesOnly = true

	for _, name := range routeColumns {
		routing.Columns = append(routing.Columns, decoder.Column{Name: name, TypeOID: pgtype.TextOID})
	}

	routing.DecoderOptions.Columns = append(routing.DecoderOptions.Columns, routeColumns...)
	return routing
}

// routesBy reports whether the topic or key may depend on the column with this index in Columns.
func (s *Schema) routesBy(column int) bool {
	c := s.names
	settings := append([]string{c.AggregateType, c.AggregateID, c.EventType, c.Topic, c.PartitionKey}, s.DecoderOptions.Columns...)
	return slices.ContainsFunc(settings, func(setting string) bool {
		at, _ := decoder.Locate(s.Columns, setting)
		return at == column
	})
}

// StoredRoute returns the route in the table, for an event that was read with ForRouting. It sets ev.KeyUnread
// if the dead letter lacks its key.
func (s *Schema) StoredRoute(ev *outbox.Event) (Route, error) {
	first := len(ev.Columns) - len(routeColumns)
	s.markUnreadKey(ev, ev.Columns[first-1].Text)

	parts := ev.Columns[first:]
	deadLetter, err := strconv.ParseInt(string(parts[0].Text), 10, 64)
	if err != nil {
		return Route{}, fmt.Errorf("read the number of a dead letter: %w", err)
	}
	return Route{DeadLetter: deadLetter, Topic: string(parts[1].Text), Key: s.KeyFormat.Stored(parts[2].Text), KeyUnknown: string(parts[3].Text) == "true"}, nil
}

// Horizon separates the dead letters that a relay has routed from those that were written or changed
// later, whether by an operator or by a relay with other settings. The zero value precedes all.
type Horizon struct {
	scope string // transaction ids are comparable, and routes valid, only within one scope
	xmin  int64
}

// NextHorizon returns the horizon to pass next time, if the caller now routes the dead letters that
// ChangedSQL selects with the transaction id since.
func (st Store) NextHorizon(ctx context.Context, conn *pgx.Conn, info table.Info, schema Schema, last Horizon) (next Horizon, since int64, err error) {
	err = postgres.Prepared(ctx, conn, "/* walrelay:letter-horizon */ SELECT pg_postmaster_start_time()::text, "+
		"pg_snapshot_xmin(pg_current_snapshot())::xid::text::bigint").
		Scan(&next.scope, &next.xmin)
	if err != nil {
		return next, 0, fmt.Errorf("read the oldest running transaction id: %w", err)
	}

	next.scope += fmt.Sprintf(" %d %s", schema.OID, info.Definition.Fingerprint)
	if next.scope == last.scope {
		since = last.xmin
	}
	return next, since, nil
}

// ChangedSQL returns the condition that dead letter l is open and has to be routed. $5 is an array of
// the last dead letter that the caller has read, the result of NextHorizon, and the end of a Range. Every
// transaction id is younger than 0.
func (st Store) ChangedSQL() string {
	return "l.letter > (select ($5::bigint[])[1]) and l.letter <= (select ($5::bigint[])[3]) and " +
		opaqueSQL("l.letter_done_at is null and age(l.xmin) <= (select age(($5::bigint[])[2]::text::xid))") + st.andInShard()
}

// UpdateRoutes stores routes.
func (st Store) UpdateRoutes(ctx context.Context, conn *pgx.Conn, routes []Route) error {
	if len(routes) == 0 {
		return nil
	}

	name := st.outbox.Table.DeadLetters()
	deadLetters := make([]int64, len(routes))
	topics := make([]string, len(routes))
	keys := make([]*string, len(routes))
	unknown := make([]bool, len(routes))
	for i, r := range routes {
		deadLetters[i] = r.DeadLetter
		topics[i] = r.Topic
		unknown[i] = r.KeyUnknown
		if r.Key != nil {
			keys[i] = new(string(r.Key))
		}
	}

	set := "letter_topic = nullif(r.topic, '')"
	if st.outbox.Shard.Whole() { // with shards, another key could belong to another shard, whose leader would not notice
		set += `, letter_key = r.key, letter_rest = CASE WHEN r.unknown THEN (coalesce(letter_rest, '{}')::jsonb || '{"key_unknown": true}')::json
			WHEN letter_rest -> 'key_unknown' IS NOT NULL THEN (letter_rest::jsonb - 'key_unknown')::json ELSE letter_rest END`
	}

	_, err := postgres.Write(ctx, conn, fmt.Sprintf(`/* walrelay:route */ UPDATE %s l SET %s
		FROM unnest($1::bigint[], $2::text[], $3::text[], $4::boolean[]) r (letter, topic, key, unknown) WHERE l.letter = r.letter`, name.SQL(), set)+
		st.outbox.GuardSQL("AND"), deadLetters, topics, keys, unknown)
	if err != nil {
		return fmt.Errorf("update the topics and keys of dead letters: %w", err)
	}

	return nil
}
