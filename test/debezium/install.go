// Package debezium runs Debezium's PostgreSQL connector and outbox event router on a standalone
// Kafka Connect worker, for tests and benchmarks.
package debezium

import (
	"context"

	"walrelay/internal/localdev"
	"walrelay/test/harness/jars"
	"walrelay/test/harness/kraft"
)

// Version is that of the connector; Kafka Connect has the version of the broker, kraft.Version.
const Version = "3.8.0.Final"

// What describes both versions for display.
const What = "Debezium " + Version + " on Kafka Connect " + kraft.Version

// Find returns the cached Debezium, downloading it first if needed and fetch is set. It returns
// jars.ErrUnavailable if a prerequisite is missing.
func Find(ctx context.Context, cfg localdev.Config, fetch bool, progress func(string)) (*jars.Install, error) {
	return jars.Find(ctx, cfg, jars.Program{
		Name: "Debezium " + Version, Folder: "debezium-" + Version + "-connect-" + kraft.Version,
		Parts: []string{
			"io.debezium:debezium-connector-postgres:" + Version,
			"org.apache.kafka:connect-runtime:" + kraft.Version, "org.apache.kafka:connect-json:" + kraft.Version, "org.apache.kafka:connect-api:" + kraft.Version,
		},
	}, fetch, progress)
}
