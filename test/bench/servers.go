package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"

	"walrelay/internal/localdev"
	"walrelay/internal/localdev/child"
	"walrelay/test/harness"
	"walrelay/test/harness/delay"
	"walrelay/test/harness/kraft"
)

// bench is one run: its servers, the built relay and what was measured.
type bench struct {
	options
	out      io.Writer
	began    time.Time
	folder   *localdev.Folder
	binary   string            // walrelay
	self     string            // path of this program, for its subcommands
	binaries localdev.Binaries // of PostgreSQL
	pg       *localdev.Server
	broker   broker
	target   kafkaTarget
	client   *kgo.Client // used by admin
	admin    *kadm.Client
	result   result
	trials   int // numbers the databases of the peers, and thereby their topics

	baselineRate int // records per second that are produced directly to Kafka

	kafkaDelay *delay.Proxy // in front of distantListener; nil with kfake
}

// broker is Apache Kafka or kfake.
type broker interface {
	Addr() string
	Close() error
}

// open builds the relay and starts the servers.
func (b *bench) open(ctx context.Context) (err error) {
	b.folder, err = localdev.NewFolder("", "bench")
	if err != nil {
		return err
	}

	b.self, err = os.Executable()
	if err != nil {
		return fmt.Errorf("find this program: %w", err)
	}

	b.binary = b.prebuilt
	if b.binary == "" {
		b.binary = filepath.Join(b.folder.Path, "walrelay")
		b.logf("building walrelay")
		build := exec.CommandContext(ctx, "go", "build", "-ldflags", "-s -w", "-o", b.binary, "walrelay/cmd/walrelay")
		build.Env = append(os.Environ(), "CGO_ENABLED=0")
		if out, err := build.CombinedOutput(); err != nil {
			return fmt.Errorf("build walrelay: %w\n%s", err, out)
		}
	}
	if err := b.startPostgres(ctx); err != nil {
		return err
	}
	if err := b.startKafka(ctx); err != nil {
		return err
	}

	b.result.Machine = child.Machine() + ", shared by all processes, which connect through " + b.socket
	b.result.Rows = b.rows
	b.result.At = b.began.UTC().Format(time.RFC3339)
	b.result.TransactionRows = b.transactionRows
	b.result.Commit = commit(ctx)
	b.logf("%s, %s, on %s", b.result.PostgreSQL, b.result.Kafka, b.result.Machine)
	return nil
}

func (b *bench) startPostgres(ctx context.Context) error {
	binaries, err := localdev.Ensure(ctx, localdev.Config{
		Bin: os.Getenv("PG_BIN"), Repository: os.Getenv("PG_REPOSITORY"), Cache: os.Getenv("WALRELAY_CACHE"),
	}, 0, func(p localdev.Progress) { b.logf("%s", p) })
	if err != nil {
		return err
	}

	b.binaries = binaries
	b.result.PostgreSQL = fmt.Sprintf("PostgreSQL %d.%d", binaries.Major, binaries.Minor)
	// Keep the data in memory and prevent automatic checkpoints, so that the disk does not dominate
	// the measurements.
	b.pg, err = harness.StartPostgres(ctx, localdev.Options{Binaries: binaries, Settings: map[string]string{
		"shared_buffers": "1GB", "max_wal_size": "16GB", "checkpoint_timeout": "1h", "max_replication_slots": fmt.Sprint(40 + 20*b.rounds), "max_wal_senders": "40",
	}})
	return err
}

func (b *bench) startKafka(ctx context.Context) error {
	if b.kafka == "real" {
		install, err := kraft.Find(ctx, localdev.Config{Cache: os.Getenv("WALRELAY_CACHE")}, true, func(s string) { b.logf("%s", s) })
		switch {
		case errors.Is(err, kraft.ErrUnavailable):
			b.logf("WARNING: Apache Kafka is unavailable; results with kfake are not representative: %v", err)
		case err != nil:
			return err
		default:
			if err := b.startApacheKafka(ctx, install); err != nil {
				return err
			}
		}
	}
	if b.broker == nil {
		k := &fake{dir: filepath.Join(b.folder.Path, "kfake")}
		if err := k.Start(ctx); err != nil {
			return err
		}
		b.broker = k
		b.target = kafkaTarget{addr: k.Addr()}
		b.result.Kafka = "kfake (NOT A REAL KAFKA)"
	}
	return b.connectAdmin()
}

func (b *bench) connectAdmin() (err error) {
	b.client, err = kgo.NewClient(kgo.SeedBrokers(b.broker.Addr()), kgo.MetadataMinAge(50*time.Millisecond))
	if err != nil {
		return fmt.Errorf("create a Kafka client: %w", err)
	}
	b.admin = kadm.NewClient(b.client)
	return nil
}

func (b *bench) startApacheKafka(ctx context.Context, install *kraft.Install) (err error) {
	if b.socket == secure {
		b.target.tls, err = b.createCertificate()
		if err != nil {
			return err
		}
	}

	b.kafkaDelay, err = delay.Listen()
	if err != nil {
		return err
	}

	options := []kraft.Option{kraft.With(b.listener(nearListener, "")), kraft.With(b.listener(distantListener, b.kafkaDelay.Addr()))}
	if slices.Contains(b.only, drillSection) { // one incident is a missing ACL
		options = append(options, kraft.Setting("authorizer.class.name", "org.apache.kafka.metadata.authorizer.StandardAuthorizer"),
			kraft.Setting("allow.everyone.if.no.acl.found", "true"))
	}

	k, err := kraft.New(ctx, install, "", options...)
	if err != nil {
		return err
	}
	_, direct, _ := k.Listener(distantListener)
	b.kafkaDelay.To(direct)
	b.target.addr, _, _ = k.Listener(nearListener)
	b.broker = k
	b.result.Kafka = "Apache Kafka " + kraft.Selected()
	return nil
}

func (b *bench) close() error {
	var errs []error
	if b.client != nil {
		b.client.Close()
	}
	if b.kafkaDelay != nil {
		b.kafkaDelay.Close()
	}
	if b.broker != nil {
		errs = append(errs, b.broker.Close())
	}
	if b.pg != nil {
		errs = append(errs, b.pg.Close())
	}
	if b.folder != nil {
		errs = append(errs, b.folder.Remove())
	}
	return errors.Join(errs...)
}

// fake is an in-process kfake that stores its records on disk so that it can be restarted.
type fake struct {
	dir     string
	running *localdev.Broker
}

func (f *fake) Start(context.Context) error {
	var o localdev.BrokerOptions
	o.DataDir = f.dir
	if f.running != nil {
		o.Port = f.running.Port()
	}

	b, err := localdev.StartBroker(o)
	if err != nil {
		return err
	}
	f.running = b
	return nil
}

func (f *fake) Addr() string { return f.running.Addr() }
func (f *fake) Close() error { f.running.Close(); return nil }

// commit returns the output of git describe for the working tree.
func commit(ctx context.Context) string {
	out, err := exec.CommandContext(ctx, "git", "describe", "--tags", "--always", "--dirty").Output()
	if err != nil {
		return "unknown"
	}
	return strings.TrimSpace(string(out))
}

const partitions = 6

// topic creates a topic in advance, so that measurements exclude its creation. It has a replica on every broker.
func (b *bench) topic(ctx context.Context, name string) error {
	if _, err := b.admin.CreateTopic(ctx, partitions, -1, nil, name); err != nil {
		return fmt.Errorf("create topic %s: %w", name, err)
	}
	// The topic's metadata reaches the broker asynchronously.
	for {
		_, err := b.recordCount(ctx, name)
		if !kerr.IsRetriable(err) {
			return err
		}
		if err := sleepUntil(ctx, time.Now().Add(10*time.Millisecond)); err != nil {
			return err
		}
	}
}

// deleteTopics deletes topics and logs a failure.
func (b *bench) deleteTopics(names ...string) {
	ctx, cancel := context.WithTimeout(context.Background(), 10*time.Second)
	defer cancel()
	if _, err := b.admin.DeleteTopics(ctx, names...); err != nil {
		b.logf("delete topics: %v", err)
	}
}

// recordCount returns the sum of a topic's end offsets, which includes transaction markers.
func (b *bench) recordCount(ctx context.Context, topic string) (int64, error) {
	ends, err := b.admin.ListEndOffsets(ctx, topic)
	if err == nil {
		err = ends.Error()
	}
	if err != nil {
		return 0, fmt.Errorf("list end offsets of topic %s: %w", topic, err)
	}

	var n int64
	ends.Each(func(o kadm.ListedOffset) { n += o.Offset })
	return n, nil
}
