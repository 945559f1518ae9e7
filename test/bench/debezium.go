package main

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"os"
	"os/exec"
	"slices"
	"strings"

	"walrelay/internal/localdev"
	"walrelay/test/debezium"
	"walrelay/test/harness/jars"
)

// jvmFlags are the defaults of Kafka Connect's start script.
var jvmFlags = []string{
	"-server", "-Xms256M", "-Xmx2G", "-XX:+UseG1GC", "-XX:MaxGCPauseMillis=20", "-XX:InitiatingHeapOccupancyPercent=35", "-XX:+ExplicitGCInvokesConcurrent",
}

// tuned returns the connector properties that Debezium documents as affecting latency, throughput
// or WAL retention, and producer properties that match walrelay's.
func tuned() map[string]string {
	return map[string]string{
		"poll.interval.ms": "1", "max.batch.size": "8192", "max.queue.size": "32768", "heartbeat.interval.ms": "1000", "lsn.flush.mode": "connector_and_driver",
		"producer.override.linger.ms": "0", "producer.override.compression.type": "snappy", "producer.override.batch.size": "262144",
	}
}

// decoding returns the connector properties that route logical messages. Their payload reaches the
// converter as a struct, which only JsonConverter turns back into JSON.
func decoding() map[string]string {
	return map[string]string{
		"message.prefix.include.list": messagePrefix, "transforms": "decode,outbox",
		"transforms.decode.type": "io.debezium.connector.postgresql.transforms.DecodeLogicalDecodingMessageContent",
		"value.converter":        "org.apache.kafka.connect.json.JsonConverter", "value.converter.schemas.enable": "false",
	}
}

// debeziums returns Debezium with default settings, and tuned for rows and for messages, or nothing
// if it cannot run here.
func (b *bench) debeziums(ctx context.Context) ([]peer, error) {
	install, err := debezium.Find(ctx, localdev.Config{Cache: os.Getenv("WALRELAY_CACHE")}, true, func(s string) { b.logf("%s", s) })
	if errors.Is(err, jars.ErrUnavailable) || err == nil && !strings.HasPrefix(b.result.Kafka, "Apache") {
		b.logf("skipping Debezium: %v", errors.Join(err, errors.New("it needs Apache Kafka, Java and Maven")))
		return nil, nil
	}
	if err != nil {
		return nil, err
	}

	flush := map[string]string{"offset.flush.interval.ms": "1000"}
	settings := maps.Clone(tuned())
	maps.Copy(settings, flush)

	var named []string
	for _, name := range slices.Sorted(maps.Keys(settings)) {
		named = append(named, name+"="+settings[name])
	}

	java, err := exec.CommandContext(ctx, install.Java, "--version").Output()
	if err != nil {
		return nil, fmt.Errorf("query the version of Java: %w", err)
	}

	words := strings.Fields(string(java))
	version := debezium.What + " and " + strings.Join(words[:min(2, len(words))], " ")
	plain := &connect{bench: b, install: install}
	better := &connect{bench: b, install: install, worker: flush, connector: tuned()}
	decoder := &connect{bench: b, install: install, worker: flush, connector: tuned()}
	maps.Copy(decoder.connector, decoding())

	return []peer{
		{id: "debezium", name: "Debezium", version: version, settings: "snapshot.mode=no_data",
			after: "keep", launch: launch{other: plain.start}, close: plain.close},
		{id: "debezium-tuned", name: "Debezium, tuned", version: version, settings: "snapshot.mode=no_data " + strings.Join(named, " "),
			after: "keep", launch: launch{other: better.start}, close: better.close},
		{id: debeziumLingerPeer, name: "Debezium, tuned, linger.ms=5", version: version, settings: "as tuned, with producer.override.linger.ms=5",
			after: "keep", launch: launch{other: better.startLingering}, close: better.close},
		{id: debeziumMessagesPeer, name: "Debezium, tuned, messages", version: version,
			settings: "as tuned, with DecodeLogicalDecodingMessageContent and JsonConverter without schemas",
			after:    "keep", messages: true, launch: launch{other: decoder.start}, close: decoder.close},
	}, nil
}

// connect is a Kafka Connect worker that runs one connector at a time. The JVM outlives its
// connectors, so that measurements after the first run JIT-compiled code.
type connect struct {
	*bench
	install           *jars.Install
	worker, connector map[string]string

	jvm *debezium.Worker
}

// start creates a connector, starting the JVM if needed. The connector is named after its slot, so
// it resumes from stored offsets only if the slot is the same.
func (c *connect) start(ctx context.Context, r launch, p *process) (err error) {
	if c.jvm == nil {
		settings := c.connectSettings()
		maps.Copy(settings, c.worker)
		c.jvm, err = debezium.New(ctx, c.install, debezium.Options{Brokers: c.target.addr, Flags: jvmFlags, Settings: settings})
	} else if !c.jvm.Process().Running() {
		err = c.jvm.Start(ctx)
	}
	if err != nil {
		return err
	}

	p.Process = c.jvm.Process()
	p.log = c.jvm.LogPath()
	p.end = func() error {
		ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), stopLimit) // the connector may outlive the context of its start
		defer cancel()
		return c.jvm.StopConnector(ctx, r.slot)
	}

	more := map[string]string{
		"database.sslmode":                          "disable",
		"topic.creation.default.partitions":         fmt.Sprint(partitions),
		"topic.creation.default.replication.factor": "-1",
		"transforms.outbox.table.field.event.id":    "event_id",
		"transforms.outbox.table.field.event.key":   "aggregate_id",
		"transforms.outbox.route.by.field":          "aggregate_type",
		"transforms.outbox.route.topic.replacement": p.topic,
	}
	if c.socket == secure {
		more["database.sslmode"] = "require"
	}

	maps.Copy(more, c.connector)
	properties, err := debezium.Connector(r.url, "public.outbox", r.slot, publication, more)
	if err == nil {
		err = c.jvm.Put(ctx, r.slot, properties)
	}
	if err != nil {
		return errors.Join(err, c.jvm.Kill())
	}
	return nil
}

// startLingering is start with the Java producer's default linger, in the same JVM.
func (c *connect) startLingering(ctx context.Context, r launch, p *process) error {
	usual := c.connector
	defer func() { c.connector = usual }()

	c.connector = maps.Clone(usual)
	c.connector["producer.override.linger.ms"] = "5"
	return c.start(ctx, r, p)
}

func (c *connect) close() error {
	if c.jvm == nil {
		return nil
	}
	err := c.jvm.Close()
	c.jvm = nil
	return err
}
