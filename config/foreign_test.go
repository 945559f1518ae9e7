package config

import (
	"fmt"
	"os"
	"strings"
	"testing"
)

func TestBrokersWithAScheme(t *testing.T) {
	const sasl = " KAFKA_SASL_MECHANISM=plain KAFKA_SASL_USERNAME=u KAFKA_SASL_PASSWORD=p"
	for settings, want := range map[string]string{
		"PLAINTEXT://a:1,b:2":                   "[a:1 b:2] TLS false",
		"kafka://a:1/,tcp://[::1]:2":            "[a:1 [::1]:2] TLS false",
		"kafka://a:1 KAFKA_TLS=true":            "[a:1] TLS true",
		"kafka+ssl://a:1,kafka+ssl://b:2":       "[a:1 b:2] TLS true",
		"a:1,ssl://b:2 KAFKA_TLS=false":         "[a:1 b:2] TLS true",
		"SSL://a:1 KAFKA_TLS_SERVER_NAME=kafka": "[a:1] TLS true",
		"SASL_SSL://a:1" + sasl:                 "[a:1] TLS true",
		"SASL_PLAINTEXT://a:1" + sasl:           "[a:1] TLS false",
		"SASL_SSL://a:1 KAFKA_TLS=true":         "set KAFKA_SASL_MECHANISM",
		"SASL_PLAINTEXT://a:1":                  "set KAFKA_SASL_MECHANISM",
		"PLAINTEXT://a:1 KAFKA_TLS=true":        "the scheme means no TLS",
		"PLAINTEXT://a:1,SSL://b:2":             "the scheme means no TLS",
		"INTERNAL://a:1":                        "not one of Kafka's security protocols",
		"kafka://SSL://a:1":                     "not an address",
		"PLAINTEXT://:9092":                     "not an address",
		"kafka://a:1?security.protocol=SSL":     "is not a port",
	} {
		cfg, _, err := Load(minimalEnv(strings.Fields("KAFKA_BROKERS=" + settings)...))
		got := fmt.Sprint(cfg.Kafka.Brokers, " TLS ", cfg.Kafka.TLS.Enabled)
		if err != nil {
			got = err.Error()
		}
		if !strings.Contains(got, want) {
			t.Errorf("%s: %s, want %s", settings, got, want)
		}
	}
}

func TestTemplateAroundTheTopicColumn(t *testing.T) {
	for settings, refused := range map[string]bool{
		"staging.{topic}":   true,
		"{topic}.v2":        true,
		"{service}.{topic}": true,
		"{tenant}{topic}":   true,
		"{topic}":           false,
		"staging.{tenant}":  false,
		"staging.{destination} OUTBOX_COLUMN_TOPIC=destination": true,
		"staging.{payload.to} OUTBOX_COLUMN_TOPIC=payload.to":   true,
		"staging.{topic} OUTBOX_COLUMN_TOPIC=destination":       false,
		"staging.{topic} OUTBOX_COLUMN_TOPIC=-":                 false,
		"staging.{topic} ROUTER_FORMAT=cloudevents":             true,
		"staging.{topic} ROUTER_FORMAT=debezium":                false,
		"staging.{topic} ROUTER_TOPIC_REGEX=(?<topic>.*)":       false,
	} {
		_, _, err := Load(minimalEnv(strings.Fields("ROUTER_TOPIC=" + settings)...))
		if (err != nil) != refused || (refused && !strings.Contains(err.Error(), "set OUTBOX_COLUMN_TOPIC=-")) {
			t.Errorf("%s: error %v, want a refusal: %v", settings, err, refused)
		}
	}
}

func TestUnreadDatabaseVariables(t *testing.T) {
	t.Setenv("PGUSER", "")
	t.Setenv("PGPASSWORD", "")
	const (
		bare     = "DATABASE_URL=jdbc:postgresql://db/shop "
		user     = " has no effect: put the user in DATABASE_URL, or set PGUSER if the URL has none"
		password = " has no effect: put the password in DATABASE_URL, or set PGPASSWORD if the URL has none"
	)
	for settings, want := range map[string]string{
		bare + "DATABASE_USERNAME=app DATABASE_PASSWORD=x": "DATABASE_PASSWORD" + password + "|DATABASE_USERNAME" + user,
		bare + "SPRING_DATASOURCE_PASSWORD=x":              "SPRING_DATASOURCE_PASSWORD" + password,
		bare + "DATABASE_PASSWORD_FILE=/run/secrets/db":    "DATABASE_PASSWORD_FILE" + password,
		"DATABASE_USER=app":                                "DATABASE_USER" + user,
		"DATABASE_NAME=other":                              "DATABASE_NAME has no effect: put the database in DATABASE_URL, or set PGDATABASE if the URL has none",

		"DATABASE_USERNAME=relay DATABASE_PASSWORD=hunter22 DATABASE_HOST=db.internal DATABASE_PORT=5433": "",
		"POSTGRES_PASSWORD=x DATABASE_PORT=tcp://10.0.0.1:5432 DATABASE_USER=":                            "",
	} {
		_, warnings, err := Load(minimalEnv(strings.Fields(settings)...))
		if got := strings.Join(warnings, "|"); err != nil || got != want {
			t.Errorf("%s: warnings %q, error %v, want %q", settings, got, err, want)
		}
	}
}

func TestSecretInAPipeIsReadOnce(t *testing.T) {
	pipe := func(secret string) string {
		r, w, err := os.Pipe()
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(func() { r.Close() })

		fmt.Fprint(w, secret)
		w.Close()
		return fmt.Sprintf("/dev/fd/%d", r.Fd())
	}

	const url = "postgres://relay:secret@db/shop"
	for _, database := range []string{"DATABASE_URL=" + url, "DATABASE_URL_FILE=" + pipe(url)} {
		_, _, err := Load([]string{database, "DB_HOST=other", "KAFKA_BROKERS=kafka:9092", "KAFKA_SASL_MECHANISM=plain",
			"KAFKA_SASL_USERNAME=relay", "KAFKA_SASL_PASSWORD_FILE=" + pipe("secret")})
		if err != nil {
			t.Errorf("%s: %v", database, err)
		}
	}
}
