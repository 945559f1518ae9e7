package doctor

import (
	"encoding/hex"
	"encoding/json"
	"hash/maphash"
	"maps"
	"regexp"
	"slices"
	"strings"
	"sync"

	"github.com/jackc/pgx/v5/pgtype"
	"github.com/twmb/franz-go/pkg/kgo"

	"walrelay/cmd/walrelay/internal/advice"
	"walrelay/cmd/walrelay/internal/valuehash"
	"walrelay/decoder"
	"walrelay/internal/textscan"
	"walrelay/outbox/identity"
)

// This file pairs the records of another producer with their rows. It keeps hashes instead of
// values, which bounds its memory and leaves no payload to print.

// digest is the hash of a text. That of NULL is null.
type digest uint64

const null digest = 0

var digestSeed = maphash.MakeSeed()

func digestOf(text []byte) digest {
	if text == nil {
		return null
	}
	return digest(max(1, maphash.Bytes(digestSeed, text)))
}

// content is what a record and its row have in common.
type content struct {
	topic string
	value uint64
}

func (c *checker) contentOf(topic string, value []byte) content {
	if c.cfg.Kafka.Schemas.URL != "" {
		value = identity.WithoutSchemaID(value)
	}
	return content{topic, valuehash.Of(value)}
}

// sampledRecord describes a recent record.
type sampledRecord struct {
	content
	hasID   bool // it has an event id where the relay would put one
	key     digest
	headers []sampledHeader
}

type sampledHeader struct {
	name  string
	value digest
	text  string // only of a header that describes the format: any other may hold a secret
}

// formatHeader matches the names of the headers by which consumers choose a deserializer.
var formatHeader = regexp.MustCompile(`(?i)^(__(key|content)?_?typeid__|content[-_]?type)$`)

func (c *checker) describeRecord(r *kgo.Record) sampledRecord {
	f := sampledRecord{content: c.contentOf(r.Topic, r.Value), key: digestOf(r.Key), hasID: identity.Format(c.cfg.Router.Format).Read(r).ID != nil}
	for _, h := range r.Headers {
		if f.hasID && (h.Key == identity.PositionHeader || h.Key == identity.ReplayedHeader) { // they describe a delivery, which a sampled row lacks
			continue
		}
		header := sampledHeader{name: h.Key, value: digestOf(h.Value)}
		if formatHeader.MatchString(h.Key) {
			header.text = string(h.Value)
		}
		f.headers = append(f.headers, header)
	}
	return f
}

// sampledRow describes the record that the relay would send for a row, and what else the row has.
type sampledRow struct {
	content
	key     digest
	headers []string
	sources []source
}

// source is a column, or a field of a JSON column, from which a setting can take a key or a header.
type source struct {
	name     string
	value    digest
	canBeKey bool
}

// maxFields limits the sources from one JSON column.
const maxFields = 32

// plainName matches the names that need no quoting in a setting. Compiled, it takes over a megabyte.
var plainName = sync.OnceValue(func() *regexp.Regexp { return regexp.MustCompile(`^[\pL_][\pL\pN_-]{0,62}$`) })

// describeRow requires that row.Record is set.
func (d *database) describeRow(row *advice.Row) sampledRow {
	r := sampledRow{content: d.contentOf(row.Record.Topic, row.Record.Value), key: digestOf(row.Record.Key)}
	for _, h := range row.Record.Headers {
		r.headers = append(r.headers, strings.Clone(h.Key))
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

		r.sources = append(r.sources, source{c.Name, digestOf(text), canBeKey(c)})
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
			all = append(all, source{column + "." + name, digestOf(value), true})
		}
	}
	return all
}

func (r *sampledRow) has(name string, value digest) bool {
	return slices.ContainsFunc(r.sources, func(s source) bool { return s.name == name && s.value == value })
}

// pair is a record and the row that it was made from.
type pair struct {
	record *sampledRecord
	row    *sampledRow
}

// pairByValue finds the row of each record. If a value is not unique, the record's key must identify the row too.
func pairByValue(records []sampledRecord, rows []sampledRow) (pairs []pair) {
	rowsOf := make(map[content][]*sampledRow)
	keyOf := make(map[content]digest)
	severalKeys := make(map[content]bool)

	for i := range rows {
		rowsOf[rows[i].content] = append(rowsOf[rows[i].content], &rows[i])
	}

	for _, r := range records {
		key, seen := keyOf[r.content]
		keyOf[r.content] = r.key
		severalKeys[r.content] = severalKeys[r.content] || seen && key != r.key
	}

	for i := range records {
		record := &records[i]
		candidates := rowsOf[record.content]
		at := slices.IndexFunc(candidates, func(row *sampledRow) bool { return row.key == record.key })
		if at < 0 {
			at = onlyRowWith(candidates, record.key)
		}
		if at < 0 && len(candidates) == 1 && !severalKeys[record.content] {
			at = 0
		}
		if at >= 0 {
			pairs = append(pairs, pair{record, candidates[at]})
		}
	}

	return pairs
}

// onlyRowWith returns the index of the one row that has a value in some column or field, or else -1.
func onlyRowWith(rows []*sampledRow, value digest) int {
	has := func(row *sampledRow) bool {
		return slices.ContainsFunc(row.sources, func(s source) bool { return s.value == value })
	}
	at := slices.IndexFunc(rows, has)
	if at < 0 || slices.ContainsFunc(rows[at+1:], has) {
		return -1
	}
	return at
}
