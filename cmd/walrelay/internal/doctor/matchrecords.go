package doctor

import (
	"cmp"
	"context"
	"encoding/hex"
	"encoding/json"
	"errors"
	"maps"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"sync"
	"time"

	"github.com/jackc/pgx/v5/pgtype"
	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kgo"

	"walrelay/checkpoint"
	"walrelay/cmd/walrelay/internal/advice"
	"walrelay/cmd/walrelay/internal/valuehash"
	"walrelay/decoder"
	"walrelay/internal/textscan"
	"walrelay/outbox/identity"
	"walrelay/sink/keysample"
)

// datum stands for a key or a value in bounded memory. Its zero value is NULL.
type datum struct {
	hash uint64 // ignores the formatting of JSON
	head string
}

func datumOf(text []byte) datum {
	return datum{valuehash.Of(text), string(text[:min(len(text), 200)])}
}

// asText ignores the formatting only of JSON objects and arrays, so that the header 1.10 differs from 1.1.
func (d datum) asText() datum {
	if strings.IndexAny(d.head, "{[") == 0 {
		d.head = ""
	}
	return d
}

func (d datum) String() string {
	if d == (datum{}) {
		return "NULL"
	}
	return strconv.Quote(d.head)
}

// record is a record in Kafka, or the one that the relay would send for a row.
type record struct {
	topic      string
	partition  int32 // -1 if the partitioner chooses it
	offset     int64
	time       time.Time
	key, value datum
	headers    map[string][]datum
	hasID      bool // it is in Kafka, and has an event id where the relay would put one
}

// sampledRow is a row, with the record that the relay would send for it.
type sampledRow struct {
	record
	id, eventType string
	mapKey        string // its key in ROUTER_TOPIC_MAP; empty if the row has its own topic
	published     bool
	kept          bool // RELAY_AFTER_PUBLISH=keep, so it may be published without a mark
	sources       []source
}

// maybeSentAs is false if r is too early or too late for the row.
func (row *sampledRow) maybeSentAs(r *record, sampled time.Time) bool {
	return (row.published || (row.kept && r.time.After(row.time))) && r.time.Before(sampled)
}

// source is a column, or a field of a JSON column, from which a setting can take a part of the record.
type source struct {
	name     string
	value    datum // as text
	canBeKey bool
}

// maxFields limits the sources from one JSON column.
const maxFields = 32

// plainName matches the names that need no quoting in a setting. Compiled, it takes over a megabyte.
var plainName = sync.OnceValue(func() *regexp.Regexp { return regexp.MustCompile(`^[\pL_][\pL\pN_-]{0,62}$`) })

// describeRow requires that row.Record is set.
func (d *database) describeRow(row *advice.Row) sampledRow {
	rec := row.Record
	value := rec.Value
	if d.cfg.Kafka.Schemas.URL != "" {
		value = identity.WithoutSchemaID(value)
	}

	r := sampledRow{id: row.ID, eventType: cmp.Or(string(rec.EventType), rec.Topic), published: row.Published, kept: d.outbox.AfterPublish == checkpoint.Keep,
		record: record{topic: rec.Topic, partition: -1, time: row.Event.CreatedAt, key: datumOf(rec.Key), value: datumOf(value), headers: map[string][]datum{}}}
	if rec.Placed {
		r.partition = rec.Partition
	}
	if row.Event.Topic == nil {
		r.mapKey = strings.Trim(string(rec.AggregateType)+"."+string(rec.EventType), ".")
	}
	for _, h := range rec.Headers {
		r.headers[strings.Clone(h.Key)] = append(r.headers[h.Key], datumOf(h.Value))
	}

	var fields []source
	for i, c := range d.server.Columns {
		text := row.Values[i]
		if text == nil || !plainName().MatchString(c.Name) {
			continue
		}
		if c.TypeOID == pgtype.ByteaOID {
			text, _ = hex.DecodeString(strings.TrimPrefix(string(text), `\x`)) // the session's bytea_output is hex
		}

		r.sources = append(r.sources, source{c.Name, datumOf(text).asText(), canBeKey(c)})
		fields = append(fields, jsonSources(c.Name, text)...)
	}

	r.sources = append(r.sources, fields...)
	return r
}

func canBeKey(c decoder.Column) bool {
	const firstUserOID = 16384 // enums and domains
	return c.TypeOID >= firstUserOID || slices.Contains([]uint32{pgtype.TextOID, pgtype.VarcharOID, pgtype.BPCharOID, pgtype.UUIDOID,
		pgtype.Int2OID, pgtype.Int4OID, pgtype.Int8OID, pgtype.ByteaOID}, c.TypeOID)
}

// jsonSources returns the fields of a JSON object.
func jsonSources(column string, text []byte) (all []source) {
	var fields map[string]json.RawMessage
	if len(text) == 0 || text[0] != '{' || json.Unmarshal(text, &fields) != nil {
		return nil
	}

	for _, name := range slices.Sorted(maps.Keys(fields)) {
		value, _, _ := textscan.Member(fields[name], nil, nil)
		if value != nil && plainName().MatchString(name) && len(all) < maxFields {
			all = append(all, source{column + "." + name, datumOf(value).asText(), true})
		}
	}
	return all
}

// tail is the latest records of some topics.
type tail struct {
	records []*record // those of a partition are newest first
	read    time.Time // tables with the same topics share a tail, which can then be older than their rows

	// completeSince has the topics of which older records were not read, or have been removed.
	completeSince map[string]time.Time
	encoded       map[string]bool // topics with Avro or Protobuf values, which cannot be compared with a row's JSON
}

// readTail reads that many offsets of each partition, and also passes each record to visit.
func (c *cluster) readTail(ctx context.Context, topics []string, offsets int64, visit func(*kgo.Record)) (tail, error) {
	t := tail{read: time.Now(), completeSince: make(map[string]time.Time), encoded: make(map[string]bool)}
	starts, startErr := kadm.NewClient(c.client).ListStartOffsets(ctx, topics...)
	lacksBefore := func(topic string, at time.Time) {
		if at.After(t.completeSince[topic]) {
			t.completeSince[topic] = at
		}
	}

	err := keysample.ReadLatest(ctx, c.client, topics, offsets, func(r *kgo.Record) {
		visit(r)
		if _, first := starts[r.Topic][r.Partition]; first && r.Offset > 0 {
			lacksBefore(r.Topic, r.Timestamp)
		}
		delete(starts[r.Topic], r.Partition)

		rec := &record{topic: r.Topic, partition: r.Partition, offset: r.Offset, time: r.Timestamp, key: datumOf(r.Key), value: datumOf(r.Value),
			headers: make(map[string][]datum), hasID: identity.Format(c.cfg.Router.Format).Read(r).ID != nil}
		for _, h := range r.Headers {
			rec.headers[h.Key] = append(rec.headers[h.Key], datumOf(h.Value))
		}
		if bare := identity.WithoutSchemaID(r.Value); c.cfg.Kafka.Schemas.URL != "" && len(bare) < len(r.Value) {
			rec.value = datumOf(bare)
			t.encoded[r.Topic] = t.encoded[r.Topic] || !textscan.Valid(bare)
		} else if c.cfg.Kafka.Schemas.URL != "" && r.Value != nil {
			rec.value.hash++ // it lacks the schema id that the relay would add
		}
		t.records = append(t.records, rec)
	})

	starts.Each(func(empty kadm.ListedOffset) {
		if empty.Offset > 0 {
			lacksBefore(empty.Topic, time.Now())
		}
	})
	slices.Reverse(t.records)
	return t, errors.Join(startErr, err)
}

// pair is a row and the record that another producer has sent for it.
type pair struct {
	row    *sampledRow
	record *record // nil if it was not found

	// certain is false if the record may be that of a similar row, so that a header's value or the partition may well differ.
	certain bool
}

// match is a topic with the hash of a key or a value.
type match struct {
	topic string
	hash  uint64
}

// matcher pairs rows with records.
type matcher struct {
	tail
	rows    []sampledRow // newest first
	sampled time.Time    // later records can be those of rows that are not in the sample

	pairs []pair
	found map[*sampledRow]bool
	taken map[*record]bool
}

func (m *matcher) add(p pair) {
	m.pairs = append(m.pairs, p)
	m.found[p.row] = true
	m.taken[p.record] = true
}

// pairByValue finds the row of each record. If a value is not unique, the record's key must identify the row too.
func (m *matcher) pairByValue() {
	rowsOf := make(map[match][]*sampledRow)
	for i := range m.rows {
		value := match{m.rows[i].topic, m.rows[i].value.hash}
		rowsOf[value] = append(rowsOf[value], &m.rows[i])
	}

	keysOf := make(map[match]map[datum][]*record)
	for _, r := range m.records {
		value := match{r.topic, r.value.hash}
		if keysOf[value] == nil {
			keysOf[value] = make(map[datum][]*record)
		}
		keysOf[value][r.key] = append(keysOf[value][r.key], r)
	}

	unkeyed := make(map[match][]*sampledRow) // no record has both their value and their key
	for value, rows := range rowsOf {
		unkeyed[value] = filter(rows, func(row *sampledRow) bool { return keysOf[value][row.key] == nil })
	}

	for _, r := range m.records {
		value := match{r.topic, r.value.hash}
		equal := keysOf[value][r.key]
		if equal[0] != r {
			continue
		}

		rows := filter(rowsOf[value], func(row *sampledRow) bool { return row.key == r.key })
		if len(rows) == 0 {
			rows = filter(unkeyed[value], func(row *sampledRow) bool {
				unique := len(rowsOf[value]) == 1 && len(keysOf[value]) == 1
				return unique || slices.ContainsFunc(row.sources, func(s source) bool { return s.value == r.key.asText() })
			})
		}

		for i, row := range rows {
			m.found[row] = true
			if i < len(equal) {
				m.add(pair{row, equal[i], len(rows) == 1 && len(equal) == 1 && row.maybeSentAs(r, m.sampled)})
			}
		}
		for _, duplicate := range equal {
			m.taken[duplicate] = len(rows) > 0
		}
	}
}

// groupBy returns the groups of pairs that have the same name, sorted by it.
func groupBy(pairs []pair, name func(pair) string) (groups [][]pair) {
	byName := make(map[string][]pair)
	for _, p := range pairs {
		byName[name(p)] = append(byName[name(p)], p)
	}
	for _, key := range slices.Sorted(maps.Keys(byName)) {
		groups = append(groups, byName[key])
	}
	return groups
}

func filter[T any](all []T, keep func(T) bool) (kept []T) {
	for _, item := range all {
		if keep(item) {
			kept = append(kept, item)
		}
	}
	return kept
}
