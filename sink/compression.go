package sink

import (
	"bytes"
	"compress/gzip"
	"errors"
	"fmt"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
)

// minAutoCompressed is the size in bytes below which auto sends a batch uncompressed. A smaller one holds an
// event or two, for which gzip saves little and adds latency in the relay, the broker and the consumer.
const minAutoCompressed = 1024

// codecName resolves KAFKA_COMPRESSION=auto to gzip, the only codec that KafkaJS and kafka-python have without
// further packages. Azure Event Hubs accepts it only in some tiers.
func (c Config) codecName() string {
	switch {
	case c.Compression != "auto":
		return c.Compression
	case c.isEventHubs():
		return "none"
	}
	return "gzip"
}

func (c Config) codec() (kgo.CompressionCodec, error) {
	switch c.codecName() {
	case "none":
		return kgo.NoCompression(), nil
	case "gzip":
		return kgo.GzipCompression(), nil
	case "snappy":
		return kgo.SnappyCompression(), nil
	case "lz4":
		return kgo.Lz4Compression(), nil
	case "zstd":
		return kgo.ZstdCompression(), nil
	}
	return kgo.CompressionCodec{}, fmt.Errorf("%q is unknown: use auto, none, gzip, snappy, lz4 or zstd", c.Compression)
}

// compression returns the client's option for KAFKA_COMPRESSION.
func (c Config) compression() (kgo.Opt, error) {
	codec, err := c.codec()
	if err != nil {
		return nil, err
	}
	if c.Compression != "auto" || c.codecName() != "gzip" {
		return kgo.ProducerBatchCompression(codec, kgo.NoCompression()), nil
	}
	fastest, err := kgo.DefaultCompressor(codec.WithLevel(gzip.BestSpeed))
	return kgo.WithCompressor(largeBatches{fastest}), err
}

// largeBatches compresses only batches of at least minAutoCompressed bytes.
type largeBatches struct{ kgo.Compressor }

func (l largeBatches) Compress(dst *bytes.Buffer, src []byte, flags ...kgo.CompressFlag) ([]byte, kgo.CompressionCodecType) {
	if len(src) < minAutoCompressed {
		return src, kgo.CodecNone
	}
	return l.Compressor.Compress(dst, src, flags...)
}

func (c Config) codecWarnings() []string {
	if name := c.codecName(); c.isEventHubs() && name != "none" && name != "gzip" {
		return []string{fmt.Sprintf("KAFKA_COMPRESSION: Azure Event Hubs rejects %s: use none, or gzip in the Premium and Dedicated tiers", name)}
	}
	return nil
}

func (c Config) codecHint() string {
	return fmt.Sprintf("the service does not accept %s compression: set KAFKA_COMPRESSION=none", c.codecName())
}

// formatHint explains UNSUPPORTED_FOR_MESSAGE_FORMAT. Apache Kafka returns it for a topic with an old
// message format, and Event Hubs for a codec.
func (c Config) formatHint() string {
	const oldFormat = "raise the topic's message.format.version to 0.11.0 or later"
	if c.codecName() == "none" {
		return oldFormat
	}
	return c.codecHint() + "; on Apache Kafka, " + oldFormat + " instead"
}

// wrapCodecError adds the fix to UNSUPPORTED_COMPRESSION_TYPE.
func (c *Config) wrapCodecError(err error) error {
	if !errors.Is(err, kerr.UnsupportedCompressionType) {
		return err
	}
	return fmt.Errorf("%s: %w", c.codecHint(), err)
}
