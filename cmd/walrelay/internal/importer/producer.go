package importer

import (
	"cmp"
	"regexp"
	"strings"
)

var (
	connectionOption = regexp.MustCompile(`^(bootstrap\.servers$|security\.protocol$|sasl\.|ssl\.)`)
	listenerPrefix   = regexp.MustCompile(`\w+://`)
	securePrefix     = regexp.MustCompile(`(?i)\b(SSL|SASL_SSL|SASL_PLAINTEXT)://`)
	plainSerializer  = regexp.MustCompile(`^org\.apache\.kafka\.common\.serialization\.(String|ByteArray)Serializer$`)

	tracingInterceptor = regexp.MustCompile(`^io\.debezium\.(transforms\.)?tracing\.DebeziumTracingProducerInterceptor$`)
)

// producerOptions returns the options that apply to the connector's producer, by their names without
// a prefix. The set shares its properties with the worker and the connector.
func (t *translation) producerOptions() *propertySet {
	options := newPropertySet("", nil)
	for _, source := range []struct { // in increasing order of precedence
		set    *propertySet
		prefix string
	}{{t.worker, ""}, {t.worker, "producer."}, {t.connector, "producer.override."}} {
		for _, key := range source.set.keys(source.prefix) {
			if source.prefix != "" || connectionOption.MatchString(key) {
				options.byKey[strings.TrimPrefix(key, source.prefix)] = source.set.byKey[key]
			}
		}
	}
	return options
}

func (t *translation) translateKafka() {
	options := t.producerOptions()

	// The Java producer ignores the scheme. It is kept only as the sole sign that the worker uses TLS or SASL.
	brokers := t.connectionValue(options, "bootstrap.servers", "KAFKA_BROKERS")
	isProtocolKnown := t.worker != nil || t.connector.server || options.has("security.protocol")
	if isProtocolKnown || !securePrefix.MatchString(brokers) {
		brokers = listenerPrefix.ReplaceAllString(brokers, "")
	}

	t.common["KAFKA_BROKERS"] = brokers
	if brokers == "" {
		t.result.note("Set KAFKA_BROKERS, and any KAFKA_TLS and KAFKA_SASL variables.")
	}

	t.common["KAFKA_CLIENT_ID"] = t.connectionValue(options, "client.id", "KAFKA_CLIENT_ID")
	t.translateSecurity(options)
	t.translateSizes(options)

	for _, option := range options.keys("") {
		switch value := options.peek(option); {
		case option == "partitioner.class" && value != "org.apache.kafka.clients.producer.internals.DefaultPartitioner",
			option == "partitioner.ignore.keys" && value != "false":
			options.refuse(option, "walrelay partitions by the key's hash")
		case strings.HasSuffix(option, "serializer.encoding") && !isUTF8(value):
			options.refuse(option, "only UTF-8 is supported")
		case option == "interceptor.classes" && tracingInterceptor.MatchString(value):
			options.classify(option, notNeeded, tracingDetail)
		case option == "interceptor.classes", strings.HasSuffix(option, ".serializer") && !plainSerializer.MatchString(value):
			options.refuse(option, "runs Java code that can change the records: remove the property if it does not")
		}
	}

	options.classifyRest("", notNeeded, "configures the Java producer")
	t.translateTopicCreation()
}

// javaMaxRequestSize is the default of the producer's max.request.size, which limits a record before compression.
const javaMaxRequestSize = "1048576"

// translateSizes sets the codec and the size limit, and reports events that only the connector can send.
func (t *translation) translateSizes(options *propertySet) {
	codec := "none" // the producer's default
	if options.has("compression.type") {
		codec = strings.ToLower(t.connectionValue(options, "compression.type", "KAFKA_COMPRESSION"))
	} else if t.worker == nil && !t.connector.server {
		t.result.note("The connector sets no compression. If the worker sets producer.compression.type or producer.max.request.size, add --worker FILE.")
	}

	limit := t.connectionValue(options, "max.request.size", "KAFKA_MAX_MESSAGE_BYTES")
	t.common["KAFKA_COMPRESSION"] = codec
	t.common["KAFKA_MAX_MESSAGE_BYTES"] = limit

	if !options.has("max.request.size") {
		// It is not set here, because walrelay fills batches up to the limit, and Azure Event Hubs refuses those.
		limit = javaMaxRequestSize
		t.result.note("The connector sends events of up to %s bytes, the default of max.request.size. walrelay's default limit is slightly lower, "+
			"and a larger event becomes a dead letter. If your brokers accept that size, set KAFKA_MAX_MESSAGE_BYTES=%[1]s.", limit)
	}

	if codec != "none" {
		t.result.note("With compression, the connector can send an event that fits its topic only when compressed. walrelay compares the uncompressed "+
			"size, and such an event becomes a dead letter: make sure that each topic's max.message.bytes is at least %s (Apache Kafka's default is 1048588).",
			cmp.Or(limit, "max.request.size"))
	}
}

func (t *translation) translateTopicCreation() {
	const (
		prefix = "topic.creation.default."
		enable = "topic.creation.enable"
	)
	if !t.worker.useBool(enable, "true", "KAFKA_TOPIC_*") {
		t.worker.classify(enable, manual, "walrelay creates missing topics: set KAFKA_TOPIC_CREATE=false if you create them yourself")
		t.connector.classifyRest("topic.creation.", notNeeded, "the worker disables topic creation")
		return
	}

	for _, key := range t.connector.keys(prefix) {
		switch option := strings.TrimPrefix(key, prefix); option {
		case "partitions":
			t.common["KAFKA_TOPIC_PARTITIONS"] = t.connector.use(key, "", "KAFKA_TOPIC_PARTITIONS")
		case "replication.factor":
			t.common["KAFKA_TOPIC_REPLICATION_FACTOR"] = t.connectionValue(t.connector, key, "KAFKA_TOPIC_REPLICATION_FACTOR")
		case "include", "exclude":
			t.connector.classify(key, notNeeded, "Kafka Connect ignores it in the default group")
		default:
			if value := t.connectionValue(t.connector, key, "KAFKA_TOPIC_CONFIG"); value != "" {
				t.common.append("KAFKA_TOPIC_CONFIG", ",", option+"="+value)
			}
		}
	}
}
