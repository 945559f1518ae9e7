package simulation

import (
	"cmp"
	"fmt"
	"hash/crc32"
	"hash/fnv"
	"path"
	"regexp"
	"slices"
	"strconv"
	"strings"

	"github.com/twmb/franz-go/pkg/kgo"

	"walrelay/test/pgfake"
)

// routing states where the manual says that a row goes under some settings. It shares no code with
// the relay, and covers only the values of package settings and the rows of Write. It is not safe
// for concurrent use.
type routing struct {
	settings   Settings
	keys       pgfake.Keys
	partitions int

	// The columns or JSON fields that the settings map to the parts of an event.
	aggregateType, aggregateID, eventType, payload, headers, explicitTopic, partitionKey string

	format, service, template string
	topicMap                  map[string]string
	aggregatePattern          *regexp.Regexp // ROUTER_TOPIC_REGEX, or nil
	renamePattern             *regexp.Regexp // of ROUTER_TOPIC_RENAME, or nil
	renameTo                  string
	murmur2                   kgo.TopicPartitioner
}

const (
	native      = "native"
	debezium    = "debezium"
	cloudEvents = "cloudevents"
	structured  = "cloudevents-json"
)

func newRouting(setup Setup, s Settings) *routing {
	column := func(name string) string { return cmp.Or(s["OUTBOX_COLUMN_"+strings.ToUpper(name)], name) }
	r := &routing{
		settings: s, keys: setup.Shape.Keys, partitions: setup.Partitions,
		aggregateType: column("aggregate_type"), aggregateID: column("aggregate_id"), eventType: column("event_type"),
		payload: column("payload"), headers: column("headers"), explicitTopic: column("topic"), partitionKey: column("partition_key"),
		format: cmp.Or(s["ROUTER_FORMAT"], native), service: cmp.Or(s["ROUTER_SERVICE"], "app"),
		template: cmp.Or(s["ROUTER_TOPIC"], "{service}.{aggregate}.{event}"), topicMap: make(map[string]string),
	}
	if r.format == debezium {
		r.template = cmp.Or(s["ROUTER_TOPIC"], "outbox.event.{aggregate_type}")
		r.headers = "-"
		r.explicitTopic = "-"
		r.partitionKey = "-"
	}

	for entry := range strings.SplitSeq(s["ROUTER_TOPIC_MAP"], ",") {
		if from, to, ok := strings.Cut(entry, "="); ok {
			r.topicMap[from] = to
		}
	}

	if pattern := s["ROUTER_TOPIC_REGEX"]; pattern != "" {
		r.aggregatePattern = regexp.MustCompile("^(?:" + pattern + ")$")
	}
	if pattern, to, ok := strings.Cut(s["ROUTER_TOPIC_RENAME"], "=>"); ok {
		r.renamePattern = regexp.MustCompile("^(?:" + pattern + ")$")
		r.renameTo = to
	}
	return r
}

// routed returns the topic and key of a row with the default settings.
func routed(row pgfake.Row) (topic, key string) {
	return defaultRouting.topic(&row), defaultRouting.key(&row)
}

var defaultRouting = newRouting(Setup{}, nil)

// value returns a column or JSON field as text. ok is false if it is NULL.
func (r *routing) value(row *pgfake.Row, name string) (text string, ok bool) {
	optional := func(s *string) (string, bool) {
		if s == nil {
			return "", false
		}
		return *s, true
	}
	if raw, malformed := row.Text[name]; malformed {
		return string(raw), raw != nil
	}

	switch name {
	case "", "-":
		return "", false
	case "id":
		return r.keys.ID(row), true
	case "aggregate_type":
		return row.AggregateType, true
	case "aggregate_id":
		return row.AggregateID, true
	case "event_type":
		return row.EventType, true
	case "topic":
		return optional(row.Topic)
	case "partition_key":
		return optional(row.PartitionKey)
	case "tenant":
		return row.Tenant, true
	case "lane":
		if row.Lane == nil {
			return "", false
		}
		return strconv.Itoa(*row.Lane), true
	}
	b := document(row, name)
	return string(b), b != nil
}

func (r *routing) text(row *pgfake.Row, name string) string {
	text, _ := r.value(row, name)
	return text
}

// document returns a JSON column or one of the payload's fields, or nil.
func document(row *pgfake.Row, name string) []byte {
	switch field, inPayload := strings.CutPrefix(name, "payload."); {
	case inPayload:
		return jsonField(row.Payload, field)
	case name == "payload":
		return row.Payload
	case name == "headers":
		return row.Headers
	case name == "-":
		return nil
	}
	panic("the simulation does not know the column " + name)
}

// render replaces the placeholders of a template. It returns false if one is NULL.
func render(template string, value func(name string) (string, bool)) (string, bool) {
	var b strings.Builder
	for {
		before, rest, found := strings.Cut(template, "{")
		b.WriteString(before)
		if !found {
			return b.String(), true
		}

		var name string
		name, template, _ = strings.Cut(rest, "}")
		text, ok := value(name)
		if !ok {
			return "", false
		}
		b.WriteString(text)
	}
}

func (r *routing) topic(row *pgfake.Row) string {
	if topic, ok := r.value(row, r.explicitTopic); ok {
		return topic
	}

	aggregate := r.text(row, r.aggregateType)
	event := r.text(row, r.eventType)
	topic := cmp.Or(r.topicMap[aggregate+"."+event], r.topicMap[aggregate])
	switch {
	case topic != "":
	case r.aggregatePattern != nil && !r.aggregatePattern.MatchString(aggregate):
		topic = aggregate
	default:
		topic, _ = render(r.template, func(name string) (string, bool) {
			switch name {
			case "service":
				return r.service, true
			case "aggregate", "aggregate_type":
				return aggregate, true
			case "event", "event_type":
				return event, true
			}
			return r.value(row, name)
		})
	}

	if r.renamePattern != nil {
		return r.renamePattern.ReplaceAllString(topic, r.renameTo)
	}
	return topic
}

// allows applies ROUTER_TOPIC_ALLOW.
func (r *routing) allows(topic string) bool {
	patterns := r.settings["ROUTER_TOPIC_ALLOW"]
	return patterns == "" || slices.ContainsFunc(strings.Split(patterns, ","), func(pattern string) bool {
		ok, _ := path.Match(pattern, topic) // the relay rejects an invalid pattern
		return ok
	})
}

func (r *routing) key(row *pgfake.Row) string {
	if key, ok := r.value(row, r.partitionKey); ok {
		return key
	}
	return r.text(row, r.aggregateID)
}

// destination is the scope of the ordering guarantee.
type destination struct {
	topic, key string
	partition  int32
}

func (r *routing) destination(row *pgfake.Row) destination {
	d := destination{topic: r.topic(row), key: r.key(row)}
	if r.settings["ROUTER_PARTITION"] == "lane" && row.Lane != nil {
		d.partition = int32(*row.Lane)
	} else {
		d.partition = int32(r.hash([]byte(d.key)))
	}
	return d
}

// hash returns the partition that the clients named by KAFKA_PARTITIONER choose for a key.
func (r *routing) hash(key []byte) int {
	switch r.settings["KAFKA_PARTITIONER"] {
	case "crc32":
		return int(crc32.ChecksumIEEE(key)) % r.partitions
	case "fnv1a":
		h := fnv.New32a()
		h.Write(key)
		signed := int(int32(h.Sum32()))
		return max(signed, -signed) % r.partitions
	}

	if r.murmur2 == nil {
		r.murmur2 = kgo.StickyKeyPartitioner(nil).ForTopic("")
	}
	return r.murmur2.Partition(&kgo.Record{Key: key}, r.partitions)
}

// shardKey returns the record key as pgfake needs it.
func (r *routing) shardKey() pgfake.ShardKey {
	var parts []string
	for _, name := range []string{r.partitionKey, r.aggregateID} {
		if field, inPayload := strings.CutPrefix(name, "payload."); inPayload {
			parts = append(parts, fmt.Sprintf(`"payload" #>> ARRAY['%s']`, field))
		} else if name != "-" {
			parts = append(parts, `"`+name+`"::text`)
		}
	}
	return pgfake.ShardKey{SQL: "COALESCE(" + strings.Join(parts, ", ") + ")", Of: r.key}
}
