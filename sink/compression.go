package sink

import (
	"errors"
	"fmt"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
)

// codecName resolves KAFKA_COMPRESSION=auto. Azure Event Hubs accepts only gzip, and that only in
// some tiers.
func (c Config) codecName() string {
	switch {
	case c.Compression != "auto":
		return c.Compression
	case c.isEventHubs():
		return "none"
	}
	return "snappy"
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
