package importer

import (
	"path"
	"slices"
	"strings"
)

// rule classifies properties that have no setting.
type rule struct {
	patterns string // space-separated globs of name, or of name=value
	status   status
	detail   string
}

// The first matching rule applies.
var unusedRules = []rule{
	{"name tasks.max* config.* offset.* offsets.* transaction.boundary* topic.creation.enable admin.* consumer.* connector.plugin.version",
		notNeeded, "configures Kafka Connect"},
	{"record.processing.* internal.*.converter* internal.task.management.timeout.ms debezium.embedded.*", notNeeded, "configures Debezium's engine"},
	{"custom.metric.tags custom.sanitize.pattern *.metrics.enable* openlineage.*", notNeeded, "configures Debezium's monitoring"},
	{"heartbeat.* topic.heartbeat.*", notNeeded, "an idle relay advances its slot without heartbeats"},
	{"errors.* event.*.failure.handling.mode retriable.* internal.custom.retriable.exception",
		notNeeded, "walrelay retries, and stores unpublishable rows as dead letters"},
	{"signal.* notification.* incremental.snapshot.* read.only", notNeeded, "walrelay has no signals or notifications"},
	{"tombstones.on.delete replica.identity.* skip.messages.without.change truncate.handling.mode *.value.placeholder",
		notNeeded, "only inserts are published"},
	{"topic.prefix database.server.name message.key.columns", notNeeded, "the event router sets the topic and key"},
	{"provide.transaction.metadata topic.transaction transaction.topic transaction.metadata.factory source.struct.version table.ignore.builtin",
		notNeeded, "does not affect outbox records"},
	{"extended.headers.enabled", notNeeded, "walrelay writes no __debezium.context headers"},
	{"snapshot.select.statement.overrides* snapshot.include.collection.list snapshot.query.mode=custom",
		unsupported, "walrelay's snapshot covers the whole table"},
	{"max.batch.size max.queue.* queue.provider.type poll.*interval.ms snapshot.* *.snapshot.max.threads status.update.interval.ms streaming.delay.ms " +
		"slot.max.retries slot.retry.* slot.drop?on?stop xmin.* lsn.flush.* flush.lsn.source schema.refresh.mode query.fetch.size topic.cache.size " +
		"database.tcp?eep?live database.*imeout* connection.validation.timeout.ms executor.shutdown.timeout.ms guardrail.* memory.management.* " +
		"internal.create.slot.* internal.log.position.* internal.offset.* internal.slot.* internal.snapshot.* table.filter.excluded.cache.size",
		notNeeded, "tunes Debezium"},
	{"database.sslfactory", manual, "runs Java code that can verify the server: set sslmode and sslrootcert in DATABASE_URL"},
	{"publication.autocreate.mode publish.via.partition.root", notNeeded, "walrelay creates a missing publication for its table"},
	{"database.history* schema.history.* include.schema.changes database.server.id database.??clude.list database.whitelist database.blacklist " +
		"producer.* debezium.*.converter*", notNeeded, "has no effect on this connector's records"},
	{"*.name.adjustment.mode=none sanitize.field.names=false topic.delimiter=. include.schema.comments=false " +
		"topic.naming.strategy=io.debezium.schema.SchemaTopicNamingStrategy " +
		"sourceinfo.struct.maker=io.debezium.connector.postgresql.PostgresSourceInfoStructMaker", notNeeded, "is the default"},
	{"*.name.adjustment.mode sanitize.field.names topic.delimiter include.schema.comments topic.naming.strategy sourceinfo.struct.maker",
		unsupported, "can change names or schemas: only the default is supported"},
	{"database.initial.statements slot.stream.params", unsupported, "can change what Debezium reads: remove the property if it does not"},
	{"message.prefix.exclude.list", notNeeded, "the connector routes no logical messages, so walrelay ignores them all"},
	{"message.prefix.include.list", unsupported, "Debezium publishes these messages as change events on the topic that ends in .message; " +
		"walrelay replaces only DecodeLogicalDecodingMessageContent followed by the event router"},
	{"column.* datatype.* converters post.processors", unsupported, "walrelay does not filter or convert columns"},
	{"topic.creation.*", unsupported, "walrelay has no topic groups: create these topics yourself, and remove the property"},
	{"transforms.* predicates predicates.*", notNeeded, "does not apply to the outbox's records"},
	{"*.converter *.converter.*", notNeeded, "there is no outbox to apply it to"},
}

const tracingDetail = "walrelay forwards the trace context and creates no spans"

// unusedRouterRules apply to the event router's properties, without their prefix.
var unusedRouterRules = []rule{
	{"table.op.invalid.behavior debezium.op.invalid.behavior", notNeeded, "walrelay ignores updates"},
	{"table.field.event.schema.version", notNeeded, "affects only the schema of an envelope"},
	{"table.json.payload.empty.array.behavior", notNeeded, "affects only an expanded payload"},
	{"plugin.version", notNeeded, "configures Kafka Connect"},
	{"tracing.*", notNeeded, tracingDetail},
	{"table.field.* route.* negate", notNeeded, "the event router ignores this property"},
	{"field.name.adjustment.mode=none replace.null.with.default=true", notNeeded, "is the default"},
}

func (t *translation) classifyUnused() {
	for _, key := range t.connector.keys("") {
		if !strings.HasPrefix(key, serverKey) {
			t.classifyByRule(key, key, unusedRules)
		}
	}
	t.connector.classifyRest(serverKey, notNeeded, "is overridden, or has no effect on Debezium Server's records")
}

func (t *translation) classifyByRule(key, name string, rules []rule) {
	c := t.connector
	if c.byKey[key].status != unclassified {
		return
	}

	if !c.applyRules(key, name, rules) {
		c.refuse(key, "has no known equivalent: remove it from the file if it does not affect the records")
	}
}

// applyRules classifies a property by the first rule that matches name, and reports whether there is one.
func (s *propertySet) applyRules(key, name string, rules []rule) bool {
	matches := func(pattern string) bool {
		pattern, value, withValue := strings.Cut(pattern, "=")
		matched, _ := path.Match(pattern, name) // the patterns are valid
		return matched && (!withValue || strings.EqualFold(value, s.peek(key)))
	}
	for _, r := range rules {
		if slices.ContainsFunc(strings.Fields(r.patterns), matches) {
			s.classify(key, r.status, r.detail)
			return true
		}
	}

	return false
}
