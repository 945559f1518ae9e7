package importer

import (
	"strconv"
	"strings"
)

// The classes of Debezium's PostgreSQL connector as Confluent Cloud manages it.
const (
	confluentClass       = "PostgresCdcSourceV2"
	legacyConfluentClass = "PostgresCdcSource"
)

func isConfluentCloud(class string) bool {
	return class == confluentClass || class == legacyConfluentClass
}

// confluentConverters maps the values of output.data.format and output.key.format to converters.
var confluentConverters = map[string]string{
	"JSON":     jsonConverterClass,
	"STRING":   stringConverterClass,
	"AVRO":     "io.confluent.connect.avro.AvroConverter",
	"JSON_SR":  "io.confluent.connect.json.JsonSchemaConverter",
	"PROTOBUF": "io.confluent.connect.protobuf.ProtobufConverter",
}

// confluentDefaults are the properties that Confluent Cloud sets, if they differ from Kafka Connect's defaults.
// The size limits are those of clusters that are not dedicated.
var confluentDefaults = map[string]string{
	"plugin.name":                               "pgoutput",
	"key.converter":                             jsonConverterClass,
	"key.converter.schemas.enable":              "false",
	"value.converter":                           jsonConverterClass,
	"value.converter.schemas.enable":            "false",
	"producer.override.security.protocol":       "SASL_SSL",
	"producer.override.sasl.mechanism":          "PLAIN",
	"producer.override.max.request.size":        "8388698",
	"topic.creation.default.partitions":         "1",
	"topic.creation.default.replication.factor": "3",
	"topic.creation.default.max.message.bytes":  "8388608",
}

// confluentRules classify the properties that only Confluent Cloud has.
var confluentRules = []rule{
	{"kafka.api.key kafka.api.secret", manual, "a secret, not printed: set KAFKA_SASL_USERNAME to an API key, and KAFKA_SASL_PASSWORD to its secret"},
	{"kafka.service.account.id", manual, "create an API key for this account, and set KAFKA_SASL_USERNAME and KAFKA_SASL_PASSWORD"},
	{"kafka.auth.mode kafka.region kafka.dedicated kafka.user.id cloud.* auto.restart.on.user.error datapreview.* schema.context.name " +
		"sr.service.account.id csfle.enabled=false authentication.method=password secret.manager.enabled=false", notNeeded, "configures Confluent Cloud"},
	{"authentication.method provider.integration.id secret.manager*", manual, "give the relay its own database credentials in DATABASE_URL"},
	{"csfle.*", unsupported, "walrelay does not encrypt fields"},
}

// expandConfluentCloud rewrites a managed connector as the Debezium connector that Confluent Cloud runs for it.
func (t *translation) expandConfluentCloud() {
	c := t.connector
	t.worker = newPropertySet("", nil) // the user has no worker file
	t.result.note("The connector runs in Confluent Cloud, whose defaults were assumed: compare the records with walrelay audit, " +
		"and pause the connector there for the cutover.")
	t.result.note("Set KAFKA_SASL_USERNAME and KAFKA_SASL_PASSWORD to an API key of the cluster and its secret.")

	for format, converter := range map[string]string{"output.key.format": "key.converter", "output.data.format": "value.converter"} {
		if class := confluentConverters[strings.ToUpper(c.peek(format))]; class != "" {
			c.byKey[format].value = class
		}
		c.rename(format, converter)
	}

	c.rename("kafka.endpoint", "producer.override.bootstrap.servers")
	c.rename("cleanup.policy", "topic.creation.default.cleanup.policy")

	// These hold the contents of files, and so must stay out of DATABASE_URL.
	for _, name := range []string{"sslrootcert", "sslcert", "sslkey"} {
		c.classify("database."+name, manual, "is an uploaded file: save it, and set "+name+" in DATABASE_URL to its path")
		c.rename("database."+name, "uploaded."+name)
	}

	for key, value := range confluentDefaults {
		if !c.has(key) {
			c.byKey[key] = &property{value: value}
		}
	}

	isLegacy := c.peek("connector.class") == legacyConfluentClass
	if c.useBool("after.state.only", strconv.FormatBool(isLegacy), "ROUTER_FORMAT") {
		c.refuse("after.state.only", "unwraps the change events, which the event router needs whole: only false is supported")
	}
	if c.useBool("exactly.once.enabled", "false", "RELAY_DELIVERY") {
		t.common["RELAY_DELIVERY"] = "exactly-once"
	}

	for _, key := range c.keys("") {
		c.applyRules(key, key, confluentRules)
	}
}

// rename moves a property to the key under which Kafka Connect knows it. The report keeps its name.
func (s *propertySet) rename(from, to string) {
	switch {
	case !s.has(from):
	case s.has(to) && !isClass(s.peek(to), s.peek(from)):
		s.refuse(from, "conflicts with "+to+": keep one of them")
	case s.has(to):
		s.classify(from, notNeeded, "repeats "+to)
	default:
		s.byKey[to] = s.byKey[from]
		delete(s.byKey, from)
	}
}
