package importer

import (
	"cmp"
	"net"
	"net/url"
	"regexp"
	"slices"
	"strings"
)

// connectionValue returns a connection property, which does not affect the records. If the value is a
// placeholder that is resolved at deployment, it returns "" and the user must supply it.
func (t *translation) connectionValue(s *propertySet, key, setting string) string {
	s.classify(key, translated, setting)
	if s.has(key) && s.byKey[key].external {
		t.result.note("Set %s: %s is a placeholder.", setting, s.byKey[key].name)
	}
	return s.peek(key)
}

// translateDatabase builds DATABASE_URL without secrets, unless the user has already set it.
func (t *translation) translateDatabase() {
	const setting = "DATABASE_URL"
	c := t.connector
	values, complete := make(map[string]string), true
	for _, name := range []string{"hostname", "port", "user", "dbname", "sslmode", "sslrootcert", "sslcert", "sslkey"} {
		key := "database." + name
		c.classify(key, translated, setting)
		if t.db == nil {
			values[name] = t.connectionValue(c, key, setting)
			complete = complete && (values[name] != "" || !c.has(key))
		}
	}
	c.classify("database.password", translated, "a secret, not printed: set PGPASSWORD, or add it to DATABASE_URL")
	c.classify("database.sslpassword", translated, "a secret, not printed: set PGSSLPASSWORD")
	if t.db != nil {
		if name := c.peek("database.dbname"); name != "" && name != t.db.name {
			t.result.note("The connector reads database %s, but the checks used %s from DATABASE_URL.", name, t.db.name)
		}
		return
	}
	t.result.note("The table, its column types, the slot and the publication were not checked: set DATABASE_URL to check them.")
	if !complete || values["hostname"] == "" || strings.ContainsAny(values["hostname"]+values["dbname"], "?@") {
		return
	}
	u := url.URL{Scheme: "postgres", Path: "/" + values["dbname"]}
	u.Host = net.JoinHostPort(strings.Trim(values["hostname"], "[]"), cmp.Or(values["port"], "5432"))
	if values["user"] != "" {
		u.User = url.User(values["user"])
	}
	query := url.Values{}
	for name, value := range values {
		if strings.HasPrefix(name, "ssl") && value != "" {
			query.Set(name, value)
		}
	}
	u.RawQuery = query.Encode()
	t.common[setting] = u.String()
}

var (
	connectionOption = regexp.MustCompile(`^(bootstrap\.servers$|security\.protocol$|sasl\.|ssl\.)`)
	listenerPrefix   = regexp.MustCompile(`\w+://`)
	plainSerializer  = regexp.MustCompile(`^org\.apache\.kafka\.common\.serialization\.(String|ByteArray)Serializer$`)
)

// translateKafka applies the producer's options in increasing order of precedence.
func (t *translation) translateKafka() {
	for _, key := range t.worker.keys("") {
		if connectionOption.MatchString(key) {
			t.translateProducerOption(t.worker, "", key)
		}
	}
	for _, key := range t.worker.keys("producer.") {
		t.translateProducerOption(t.worker, "producer.", key)
	}
	for _, key := range t.connector.keys("producer.override.") {
		t.translateProducerOption(t.connector, "producer.override.", key)
	}
	if t.common["KAFKA_BROKERS"] == "" {
		t.result.note("Set KAFKA_BROKERS, and any KAFKA_TLS and KAFKA_SASL variables.")
	}
	const prefix = "topic.creation.default."
	if !t.worker.useBool("topic.creation.enable", "true", "KAFKA_TOPIC_*") {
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

func (t *translation) translateProducerOption(s *propertySet, prefix, key string) {
	option := strings.TrimPrefix(key, prefix)
	setting := map[string]string{"compression.type": "KAFKA_COMPRESSION", "max.request.size": "KAFKA_MAX_MESSAGE_BYTES", "client.id": "KAFKA_CLIENT_ID"}[option]
	switch {
	case setting != "":
		t.common[setting] = t.connectionValue(s, key, setting)
	case option == "bootstrap.servers":
		t.common["KAFKA_BROKERS"] = listenerPrefix.ReplaceAllString(t.connectionValue(s, key, "KAFKA_BROKERS"), "")
	case option == "security.protocol":
		delete(t.common, "KAFKA_TLS")
		if strings.HasSuffix(strings.ToUpper(t.connectionValue(s, key, "KAFKA_TLS")), "SSL") {
			t.common["KAFKA_TLS"] = "true"
		}
	case option == "sasl.mechanism":
		mechanism := strings.ToUpper(t.connectionValue(s, key, "KAFKA_SASL_MECHANISM"))
		if !slices.Contains([]string{"", "PLAIN", "SCRAM-SHA-256", "SCRAM-SHA-512", "OAUTHBEARER", "AWS_MSK_IAM"}, mechanism) {
			s.refuse(key, "walrelay supports PLAIN, SCRAM, OAUTHBEARER and AWS_MSK_IAM")
		}
		t.common["KAFKA_SASL_MECHANISM"] = mechanism
	case strings.HasPrefix(option, "sasl."):
		s.classify(key, translated, "may be a secret, not printed: set the credentials in KAFKA_SASL_*")
	case strings.HasPrefix(option, "ssl."):
		s.classify(key, translated, "may be a secret, not printed: set KAFKA_TLS_*_FILE to PEM files")
	case option == "partitioner.class" && s.peek(key) != "org.apache.kafka.clients.producer.internals.DefaultPartitioner",
		option == "partitioner.ignore.keys" && s.peek(key) != "false":
		s.refuse(key, "walrelay partitions by the key's hash")
	case strings.HasSuffix(option, "serializer.encoding") && !isUTF8(s.peek(key)):
		s.refuse(key, "only UTF-8 is supported")
	case option == "interceptor.classes", strings.HasSuffix(option, ".serializer") && !plainSerializer.MatchString(s.peek(key)):
		s.refuse(key, "runs Java code that can change the records: remove the property if it does not")
	default:
		s.classify(key, notNeeded, "configures the Java producer")
	}
}
