package importer

import (
	"strings"
	"testing"
)

const (
	brokers      = "bootstrap.servers=kafka:9093\n"
	krb5Login    = "producer.sasl.jaas.config=com.sun.security.auth.module.Krb5LoginModule required "
	withKerberos = brokers + "producer.security.protocol=SASL_PLAINTEXT\n" + krb5Login
	withTLS      = brokers + "producer.security.protocol=SSL\n"
)

// expect checks the output for each line of want. A line that starts with ! must not occur.
func expect(t *testing.T, r *Result, want string) {
	t.Helper()
	output := strings.Join(strings.Fields(r.Env()+r.Report()), " ")
	for line := range strings.SplitSeq(want, "\n") {
		if text, absent := strings.CutPrefix(line, "!"); strings.Contains(output, text) == absent {
			t.Errorf("want %q in\n%s%s", line, r.Env(), r.Report())
		}
	}
}

func TestImportKeepsTheCodec(t *testing.T) {
	for _, c := range []struct{ text, worker, want string }{
		{connector, "", "KAFKA_COMPRESSION=none\nIf the worker sets producer.compression.type"},
		{connector, brokers + "compression.type=lz4", "KAFKA_COMPRESSION=none\n!If the worker sets producer.compression.type"},
		{connector, brokers + "producer.compression.type=zstd", "KAFKA_COMPRESSION=zstd"},
		{connector + "producer.override.compression.type=none", brokers + "producer.compression.type=zstd",
			"KAFKA_COMPRESSION=none\nnot needed producer.compression.type"},
		{connector + "producer.override.compression.type=${env:CODEC}", "", "!KAFKA_COMPRESSION=\nmanual producer.override.compression.type"},
		{server, "", "KAFKA_COMPRESSION=none\n!worker sets producer.compression.type"},
		{server + "debezium.sink.kafka.producer.compression.type=gzip", "", "KAFKA_COMPRESSION=gzip"},
	} {
		expect(t, imported(t, c.text, c.worker), c.want)
	}
}

func TestImportNamesEventsThatWouldBeDeadLetters(t *testing.T) {
	for properties, want := range map[string]string{
		"compression.type=lz4 max.request.size=5242880": "KAFKA_MAX_MESSAGE_BYTES=5242880\nmax.message.bytes is at least 5242880",
		"compression.type=lz4":                          "max.message.bytes is at least 1048576\nset KAFKA_MAX_MESSAGE_BYTES=1048576",
		"max.request.size=5242880":                      "!dead letter:\n!become dead letters",
		"acks=all":                                      "!max.message.bytes\nset KAFKA_MAX_MESSAGE_BYTES=1048576",
	} {
		expect(t, imported(t, connector+rewrite(properties, "producer.override.NAME=VALUE\n"), ""), want)
	}
}

// A property is translated only if the relay needs nothing else to behave the same.
func TestSecurityOptions(t *testing.T) {
	const identification = "producer.ssl.endpoint.identification.algorithm"
	pem := func(store string) string {
		return "producer.ssl." + store + ".type=PEM\nproducer.ssl." + store + ".location=/etc/" + store + "\n"
	}

	for worker, want := range map[string]string{
		withTLS + pem("truststore") + identification + "=": "KAFKA_TLS_CA_FILE=/etc/truststore\nKAFKA_TLS_VERIFY=ca\ntranslated " + identification + "\n!INCOMPLETE",
		withTLS + identification + "=":                     "KAFKA_TLS_VERIFY=ca\nmanual " + identification + "\n!INCOMPLETE",
		withTLS + identification + "=HTTPS":                "!KAFKA_TLS_VERIFY=\ntranslated " + identification,
		withTLS + identification + "=${env:A}":             "!KAFKA_TLS_VERIFY=\nmanual " + identification,
		withTLS + identification + "=none":                 "!KAFKA_TLS_VERIFY=\nunsupported " + identification,
		withTLS + pem("keystore"):                          "KAFKA_TLS_CERT_FILE=/etc/keystore\nKAFKA_TLS_KEY_FILE=/etc/keystore",

		withTLS + pem("keystore") + "producer.ssl.key.password=" + secret: "!KEY_FILE=\nmanual producer.ssl.keystore.location",
		withTLS + "producer.ssl.truststore.location=/etc/a.jks":           "!CA_FILE=\nmanual producer.ssl.truststore.location",
		withTLS + "producer.ssl.enabled.protocols=TLSv1.3":                "KAFKA_TLS_MIN_VERSION=1.3",
		withTLS + "producer.ssl.enabled.protocols=TLSv1.2,TLSv1.1":        "not needed producer.ssl.enabled.protocols",
		withTLS + "producer.ssl.protocol=TLSv1.1":                         "unsupported producer.ssl.protocol",
		withTLS + "producer.ssl.cipher.suites=A":                          "manual producer.ssl.cipher.suites",
		withTLS + "security.protocol=SASL_SSL\nsasl.mechanism=PLAIN":      "!KAFKA_SASL_MECHANISM=\nnot needed sasl.mechanism\nnot needed security.protocol",
		brokers + "security.protocol=PLAINTEXT\n" + pem("truststore"):     "!KAFKA_TLS=\n!CA_FILE=",
		brokers + "security.protocol=TLS":                                 "unsupported security.protocol",
		brokers + "security.protocol=SASL_SSL":                            "manual security.protocol",
		brokers + "topic.creation.enable=false":                           "manual topic.creation.enable",

		brokers + "sasl.mechanism=PLAIN\nsasl.jaas.config=a.PlainLoginModule required password='" + secret + "';": "manual sasl.jaas.config",
		brokers + "sasl.mechanism=SCRAM-SHA-256\nsasl.jaas.config=a.ScramLoginModule required tokenauth=true;":    "unsupported sasl.jaas.config",

		withKerberos + `useKeyTab=true keyTab="/etc/a b.keytab" principal='relay/app@SHOP.TEST';` + "\nproducer.sasl.kerberos.service.name=broker": "" +
			"KAFKA_SASL_MECHANISM=GSSAPI\nKEYTAB_FILE='/etc/a b.keytab'\nKAFKA_SASL_USERNAME=relay/app@SHOP.TEST\nSERVICE_NAME=broker\n" +
			"translated producer.sasl.jaas.config\n!INCOMPLETE\n!manual",
		withKerberos + `useKeyTab="true" keyTab="/a" serviceName=broker;`:              "SERVICE_NAME=broker\nKEYTAB_FILE=/a",
		withKerberos + `useTicketCache=true keyTab="/a";`:                              "!KEYTAB_FILE=\nmanual producer.sasl.jaas.config",
		withKerberos + `useKeyTab=true keyTab="/a" principal="${env:` + secret + `}";`: "!USERNAME=\nmanual producer.sasl.jaas.config",
		brokers + "security.protocol=SASL_SSL\nsasl.kerberos.service.name=kafka":       "KAFKA_SASL_MECHANISM=GSSAPI\nSet KAFKA_SASL_KERBEROS_KEYTAB_FILE",
	} {
		expect(t, imported(t, connector, worker), want)
	}
}

func TestTLSOfADatabaseWithoutURLIsManual(t *testing.T) {
	r := imported(t, connector+"database.hostname=${env:HOST}\ndatabase.sslmode=verify-full", "")
	expect(t, r, "!DATABASE_URL=\nmanual database.hostname\nmanual database.sslmode")
}
