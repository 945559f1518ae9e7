// Package kraft runs Apache Kafka from Maven artifacts, in KRaft mode or, for old versions, with
// ZooKeeper. It requires only a JDK and mvn.
package kraft

import (
	"cmp"
	"context"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"

	"walrelay/internal/localdev"
	"walrelay/test/harness/jars"
)

const (
	// Version is the Apache Kafka version under test, unless EnvVersion selects another.
	Version = "4.4.0"

	// Version3 is a release without transaction version 2.
	Version3 = "3.9.1"

	// OldestVersion is the oldest release that walrelay supports. It runs with ZooKeeper.
	OldestVersion = "2.8.1"

	// EnvVersion selects the version of the brokers that this package starts.
	EnvVersion = "HARNESS_KAFKA_VERSION"

	// EnvProtocol selects their inter.broker.protocol.version, and with it ZooKeeper.
	EnvProtocol = "HARNESS_KAFKA_PROTOCOL"
)

// Selected returns the version that Find provides.
func Selected() string { return cmp.Or(os.Getenv(EnvVersion), Version) }

// ErrUnavailable means that a prerequisite of Kafka is missing.
var ErrUnavailable = jars.ErrUnavailable

// Install is Kafka in the cache folder, with a Java that can run it.
type Install struct{ *jars.Install }

// Find returns the cached Kafka, downloading it first if needed and fetch is set.
func Find(ctx context.Context, cfg localdev.Config, fetch bool, progress func(string)) (*Install, error) {
	version := Selected()
	program := jars.Program{
		Name: "Apache Kafka " + version, Folder: "kafka-" + version, Parts: []string{"org.apache.kafka:kafka_2.13:" + version}, Prepare: format,
	}
	if withZooKeeper() {
		program.Folder += "-zookeeper"
		program.Prepare = nil
	}

	in, err := jars.Find(ctx, cfg, program, fetch, progress)
	if err != nil {
		return nil, err
	}
	return &Install{in}, nil
}

// formatted is an empty data folder, ready to be copied.
func (in *Install) formatted() string { return filepath.Join(in.Folder, "formatted") }

// format creates the template data directory. Copying it saves each broker a JVM start.
func format(ctx context.Context, in *jars.Install) error {
	return formatNode(ctx, in, in.Folder, settings{Port: 9092, Controller: 9093, Advertised: "127.0.0.1:9092", Data: (&Install{in}).formatted()})
}

// formatNode writes server.properties to dir and formats the node's data directory.
func formatNode(ctx context.Context, in *jars.Install, dir string, s settings) error {
	if withZooKeeper() {
		return errNeedsKRaft
	}

	properties := filepath.Join(dir, "server.properties")
	if err := writeProperties(properties, s); err != nil {
		return err
	}

	cmd := exec.CommandContext(ctx, in.Java, "-XX:TieredStopAtLevel=1", "-cp", in.ClassPath(),
		"kafka.tools.StorageTool", "format", "-t", clusterID, "-c", properties)
	if out, err := cmd.CombinedOutput(); err != nil {
		return fmt.Errorf("format Kafka's data folder: %w\n%s", err, out)
	}
	return nil
}

// A cluster id is 16 bytes in base64.
const (
	clusterID      = "d2FscmVsYXktdGVzdHMtMQ"
	otherClusterID = "d2FscmVsYXktdGVzdHMtMg"
)
