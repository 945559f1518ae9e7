package sink

import (
	"errors"
	"strings"
	"testing"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kfake"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"walrelay/router"
	"walrelay/sink/auth"
	"walrelay/test/harness/refusing"
)

func TestCodecSelection(t *testing.T) {
	const eventHubs = "shop.servicebus.windows.net:9093"
	for _, c := range []struct {
		setting, broker, want string
		warns                 bool
	}{
		{"auto", "kafka:9092", "gzip", false},
		{"zstd", "kafka:9092", "zstd", false},
		{"auto", eventHubs, "none", false},
		{"gzip", eventHubs, "gzip", false},
		{"snappy", eventHubs, "snappy", true},
	} {
		cfg := Config{Compression: c.setting, Brokers: []string{c.broker}}
		if got := cfg.codecName(); got != c.want || len(cfg.Warnings()) > 0 != c.warns {
			t.Errorf("%+v: codec %s, warnings %q", c, got, cfg.Warnings())
		}
	}
}

// compressible is long enough for the client to compress its batch.
var compressible = strings.Repeat("event", 1000)

func refuseCompressedBatches(k *kafka, why *kerr.Error) {
	const codecMask = 7
	refusing.Requests(k.fake, why, func(req *kmsg.ProduceRequest) bool {
		var batch kmsg.RecordBatch
		return batch.ReadFrom(req.Topics[0].Partitions[0].Records) == nil && batch.Attributes&codecMask != 0
	})
}

func TestAutoCompressesOnlyLargeBatches(t *testing.T) {
	t.Parallel()
	k := startFake(t)
	codecs := make(chan kgo.CompressionCodecType, 100)
	k.fake.ControlKey(int16(kmsg.Produce), func(req kmsg.Request) (kmsg.Response, error, bool) {
		var batch kmsg.RecordBatch
		if batch.ReadFrom(req.(*kmsg.ProduceRequest).Topics[0].Partitions[0].Records) == nil {
			codecs <- kgo.CompressionCodecType(batch.Attributes & 7)
		}
		return nil, nil, false
	})

	p := start(t, k, func(c *Config) { c.Compression = "auto" })
	for i, want := range []kgo.CompressionCodecType{kgo.CodecNone, kgo.CodecGzip} {
		value := compressible[:500+i*1000]
		p.send(uint64(i+1), "orders", "42", value)
		if failed := p.acks.wait(t, i+1); len(failed) > 0 {
			t.Fatal(failed)
		}
		if got := <-codecs; got != want {
			t.Errorf("%d bytes were sent with codec %d, want %d", len(value), got, want)
		}
	}
}

func TestEventHubsAcceptsTheDefaultCodec(t *testing.T) {
	t.Parallel()
	sasl := auth.SASLConfig{Mechanism: "PLAIN", Username: "$ConnectionString", Password: secretOf("secret")}
	cluster, err := kfake.NewCluster(kfake.NumBrokers(1), kfake.EnableSASL(), kfake.Superuser("PLAIN", sasl.Username, "secret"))
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(cluster.Close)

	k := &kafka{brokers: cluster.ListenAddrs(), fake: cluster}
	refuseCompressedBatches(k, kerr.UnsupportedForMessageFormat)
	p := start(t, k, func(c *Config) { c.Compression, c.SASL = "auto", sasl })
	p.send(1, "orders", "42", compressible)
	if failed := p.acks.wait(t, 1); len(failed) > 0 {
		t.Error(failed)
	}
}

func TestRefusedCodecIsNamed(t *testing.T) {
	t.Parallel()
	for _, why := range []*kerr.Error{kerr.UnsupportedForMessageFormat, kerr.UnsupportedCompressionType} {
		k := startFake(t)
		refuseCompressedBatches(k, why)
		p := start(t, k, func(c *Config) { c.UnknownTopicWait = 0 })
		p.send(1, "orders", "42", compressible)
		err := p.acks.wait(t, 1)[1]
		if Classify(err) == Topic {
			err = p.try(2, router.Record{Topic: "orders", Value: []byte(compressible)})
		}
		if !errors.Is(err, why) || !strings.Contains(err.Error(), "snappy compression: set KAFKA_COMPRESSION=none") {
			t.Errorf("%s is reported as: %v", why.Message, err)
		}
	}
}
