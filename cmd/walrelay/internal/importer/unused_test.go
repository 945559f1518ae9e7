package importer

import (
	"cmp"
	"strings"
	"testing"
)

// These are the properties that the source of Debezium 0.10 to 3.8 declares for the PostgreSQL connector,
// the engine and the event router (r), by their status without a database. The value is 1 unless it is given.
var declared = map[status]string{
	translated: `binary.handling.mode=hex connector.class=PostgresConnector database.dbname database.hostname database.port
		database.sslcert database.sslkey database.sslmode database.sslrootcert database.user decimal.handling.mode=string
		plugin.name=wal2json publication.name schema.exclude.list schema.include.list=public skipped.operations=u slot.failover=true slot.name
		snapshot.mode=never table.exclude.list table.include.list=public.loans time.precision.mode=connect transforms=r
		r.route.by.field r.route.tombstone.on.empty.payload=true r.route.topic.regex=(?<routedByValue>a.*) r.route.topic.replacement
		r.table.expand.json.payload=true r.table.field.additional.missing=ignore r.table.field.event.id r.table.field.event.key
		r.table.field.event.payload r.table.field.event.timestamp r.table.fields.additional.error.on.missing=false
		r.table.fields.additional.placement=a:header r.table.json.payload.null.behavior=optional_bytes`,
	notNeeded: `connection.validation.timeout.ms custom.metric.tags custom.sanitize.pattern database.blacklist database.exclude.list
		database.include.list database.query.timeout.ms database.server.name database.tcpKeepAlive database.whitelist
		debezium.embedded.shutdown.pause.before.interrupt.ms errors.max.retries errors.retry.delay.initial.ms errors.retry.delay.max.ms
		event.converting.failure.handling.mode event.processing.failure.handling.mode executor.shutdown.timeout.ms extended.headers.enabled
		field.name.adjustment.mode=none flush.lsn.source guardrail.collections.limit.action guardrail.collections.max heartbeat.action.query
		heartbeat.interval.ms heartbeat.topics.prefix hstore.handling.mode=json include.schema.changes include.schema.comments=false
		include.unknown.datatypes=false incremental.snapshot.allow.schema.changes incremental.snapshot.chunk.size
		incremental.snapshot.watermarking.strategy internal.advanced.metrics.enable internal.create.slot.command.timeout
		internal.custom.retriable.exception internal.key.converter internal.legacy.snapshot.max.threads internal.log.position.check.enable
		internal.offset.activity.monitor.interval.ms internal.slot.seek.to.known.offset.on.start internal.snapshot.scan.all.columns.force
		internal.task.management.timeout.ms internal.value.converter interval.handling.mode=numeric legacy.snapshot.max.threads lsn.flush.mode
		lsn.flush.timeout.action lsn.flush.timeout.ms max.batch.size max.queue.size max.queue.size.in.bytes memory.management.schemas.class
		memory.management.tables.class message.key.columns message.prefix.exclude.list money.fraction.digits=2 name notification.enabled.channels
		offset.commit.policy offset.flush.interval.ms offset.flush.timeout.ms offset.mismatch.strategy offset.storage offset.storage.file.filename
		offset.storage.partitions offset.storage.replication.factor offset.storage.topic openlineage.integration.config.file.path
		openlineage.integration.dataset.kafka.bootstrap.servers openlineage.integration.enabled openlineage.integration.job.description
		openlineage.integration.job.namespace openlineage.integration.job.owners openlineage.integration.job.tags poll.dispatch.interval.ms
		poll.interval.ms predicates provide.transaction.metadata publication.autocreate.mode publish.via.partition.root query.fetch.size
		queue.provider.type read.only record.processing.order record.processing.shutdown.timeout.ms record.processing.threads
		record.processing.with.serial.consumer replica.identity.autoset.values retriable.restart.connector.wait.ms sanitize.field.names=false
		schema.blacklist schema.name.adjustment.mode=none schema.refresh.mode schema.whitelist signal.data.collection signal.emit.failure.backoff.ms
		signal.emit.failure.max.retries signal.enabled.channels signal.poll.interval.ms skip.messages.without.change slot.drop.on.stop
		slot.drop_on_stop slot.max.retries slot.retry.delay.ms snapshot.custom.class snapshot.delay.ms snapshot.fetch.size snapshot.isolation.mode
		snapshot.lock.timeout.ms snapshot.locking.mode snapshot.locking.mode.custom.name snapshot.max.threads snapshot.max.threads.multiplier
		snapshot.mode.configuration.based.snapshot.data snapshot.mode.configuration.based.snapshot.on.data.error
		snapshot.mode.configuration.based.snapshot.on.schema.error snapshot.mode.configuration.based.snapshot.schema
		snapshot.mode.configuration.based.start.stream snapshot.mode.custom.name snapshot.query.mode=select_all snapshot.query.mode.custom.name
		snapshot.tables.order.by.row.count source.struct.version statistics.metrics.enabled status.update.interval.ms streaming.delay.ms
		table.blacklist table.ignore.builtin table.whitelist tasks.max toasted.value.placeholder tombstones.on.delete topic.cache.size
		topic.delimiter=. topic.heartbeat.name topic.heartbeat.prefix topic.naming.strategy=io.debezium.schema.SchemaTopicNamingStrategy topic.prefix
		topic.transaction transaction.metadata.factory transaction.topic truncate.handling.mode unavailable.value.placeholder xmin.fetch.interval.ms
		database.shutdown.drain.timeout.ms notification.http.authorization signal.data.collection.validation.enabled table.filter.excluded.cache.size
		r.debezium.op.invalid.behavior r.table.field.event.payload.id r.table.field.event.schema.version r.table.field.event.type
		r.table.json.payload.empty.array.behavior r.table.op.invalid.behavior r.tracing.operation.name r.tracing.with.context.field.only`,
	manual: `database.password database.sslfactory database.sslkey=client.p12 database.sslpassword snapshot.mode=when_needed`,
	unsupported: `column.blacklist column.exclude.list column.include.list column.mask.hash.MD5.with.salt.a column.mask.with.1.chars
		column.propagate.source.type column.truncate.to.1.chars column.whitelist converters database.initial.statements datatype.propagate.source.type
		field.name.adjustment.mode=avro hstore.handling.mode=map include.schema.comments=true include.unknown.datatypes=true
		interval.handling.mode=string message.prefix.include.list money.fraction.digits post.processors sanitize.field.names=true
		schema.name.adjustment.mode=avro slot.stream.params snapshot.include.collection.list snapshot.query.mode=custom
		snapshot.select.statement.overrides sourceinfo.struct.maker topic.delimiter topic.naming.strategy r.tracing.span.context.field`,
}

func TestEveryDeclaredPropertyIsKnown(t *testing.T) {
	for want, list := range declared {
		for entry := range strings.FieldsSeq(list) {
			key, value, _ := strings.Cut(entry, "=")
			if strings.HasPrefix(key, "r.") {
				key = "transforms." + key
			}
			p := imported(t, connector+key+"="+cmp.Or(value, "1"), "").sets[0].byKey[key]
			if p.status != want || strings.Contains(p.detail, "no known equivalent") {
				t.Errorf("%s is %s (%s), want %s", entry, p.status, p.detail, want)
			}
		}
	}
}
