package config

import (
	"fmt"
	"os"
	"path/filepath"
	"reflect"
	"strings"
	"testing"
	"time"
)

// Unambiguous variants are accepted, including quotes and whitespace left by env-file loaders.
func TestValuesAreNormalised(t *testing.T) {
	for _, c := range []struct{ raw, want string }{
		{"KAFKA_BROKERS=k1:9092, k2:9092", "[k1:9092 k2:9092]"},
		{"KAFKA_BROKERS=\"k1:9092\",'k2:9092',\r", "[k1:9092 k2:9092]"},
		{"OUTBOX_COLUMN_HEADERS=\"customerId\"", "customerId"},
		{"OUTBOX_COLUMN_HEADERS= 'meta'\r", "meta"},
		{"\ufeffOUTBOX_COLUMN_HEADERS=meta", "meta"},
		{"OUTBOX_COLUMN_HEADERS=", "headers"},
		{"OUTBOX_COLUMN_HEADERS=''", "headers"},
		{"RELAY_MODE=WAL", "wal"},
		{"RELAY_MODE=\"Auto\"", "auto"},
		{"RELAY_DELIVERY=At-Least-Once", "at-least-once"},
		{"LOG_FORMAT=JSON", "json"},
		{"LOG_LEVEL=Debug ", "DEBUG"},
		{"HTTP_ADDR=Off", "off"},
		{"KAFKA_COMPRESSION=ZSTD", "zstd"},
		{"KAFKA_TOPIC_CREATE=FALSE", "false"},
		{"KAFKA_TOPIC_CREATE=no", "false"},
		{"KAFKA_TOPIC_CREATE=On", "true"},
		{"KAFKA_TOPIC_PARTITIONS= 12 ", "12"},
		{"KAFKA_LINGER=5 MS", "5ms"},
		{"POLLING_INTERVAL=1 sec", "1s"},
		{"RELAY_SWEEP_INTERVAL=5min", "5m0s"},
		{"OUTBOX_RETENTION=7d", "168h0m0s"},
		{"OUTBOX_RETENTION=1d 12h", "36h0m0s"},
		{"RELAY_MEMORY_LIMIT=1 gib", "1GiB"},
		{"RELAY_MEMORY_LIMIT='64Mi'", "64MiB"},
		{"RELAY_MEMORY_LIMIT=67108864", "64MiB"},
		{"POLLING_BATCH_BYTES=65536", "64KiB"},
		{"REPLICATION_MAX_RETAINED_WAL=0", "0B"},
		{"KAFKA_MAX_MESSAGE_BYTES=2MiB", "2097152"},
		{"KAFKA_MAX_MESSAGE_BYTES=2000000", "2000000"},
		{"KAFKA_MAX_REQUEST_BYTES='512 ki'", "524288"},
		{"KAFKA_TOPIC_CONFIG=retention.ms=1000, cleanup.policy=compact, delete", "retention.ms=1000,cleanup.policy=compact,delete"},
	} {
		cfg, _, err := Load(minimalEnv(c.raw))
		name, _, _ := strings.Cut(strings.TrimPrefix(c.raw, "\ufeff"), "=")
		if got := fmt.Sprint(settingOf(cfg, name)); err != nil || got != c.want {
			t.Errorf("%q: %s, %v, want %s", c.raw, got, err, c.want)
		}
	}
}

// The error for an ambiguous or invalid value names the variable and quotes the value.
func TestInvalidValuesAreQuoted(t *testing.T) {
	for _, raw := range []string{
		"RELAY_MEMORY_LIMIT=10gb", "RELAY_SWEEP_INTERVAL=60", "POLLING_INTERVAL=5 fortnights", "OUTBOX_RETENTION=d", "KAFKA_TOPIC_CREATE=maybe",
		"KAFKA_MAX_MESSAGE_BYTES=1,000,000", "RELAY_MODE=wal # the fast one", "KAFKA_BROKERS=k1:9092 k2:9092", "KAFKA_BROKERS=[k1:9092]:1:2",
		"OUTBOX_TABLE=\"public\".\"outbox\"", "REPLICATION_SLOT=Walrelay", "KAFKA_BROKERS=,", "KAFKA_COMPRESSION=rar",
		"KAFKA_MAX_MESSAGE_BYTES=2MB", "KAFKA_MAX_REQUEST_BYTES=4GiB",
	} {
		name, value, _ := strings.Cut(raw, "=")
		_, _, err := Load(minimalEnv(raw))
		if err == nil || !strings.HasPrefix(err.Error(), name+": ") || !strings.Contains(err.Error(), fmt.Sprintf("%q", value)) {
			t.Errorf("%s: %v", raw, err)
		}
	}
}

// Spaces and quotes may belong to a password; line ends and byte-order marks cannot.
func TestPasswordsKeepSpacesAndQuotes(t *testing.T) {
	for raw, want := range map[string]string{"pa ss ": "pa ss ", `"pa"`: `"pa"`, "pass\r": "pass", "\ufeffpass": "pass"} {
		if got := Variables([]string{"KAFKA_SASL_PASSWORD=" + raw})["KAFKA_SASL_PASSWORD"]; got != want {
			t.Errorf("%q is read as %q, want %q", raw, got, want)
		}
	}
	_, warnings, err := Load(minimalEnv("KAFKA_TLS=true", "KAFKA_SASL_MECHANISM=plain", "KAFKA_SASL_USERNAME=u", `KAFKA_SASL_PASSWORD="pa"`))
	if err != nil || len(warnings) != 1 || !strings.HasPrefix(warnings[0], "KAFKA_SASL_PASSWORD has spaces or quotes") {
		t.Errorf("quotes around a password: %q, %v", warnings, err)
	}
}

// Secret files may have CRLF line endings, a byte-order mark or UTF-16 encoding.
func TestWindowsFileEncodings(t *testing.T) {
	const url = "postgres://relay@db/shop"
	utf16 := "\xff\xfe"
	for _, c := range url + "\r\n" {
		utf16 += string([]byte{byte(c), 0})
	}

	for _, content := range []string{url + "\r\n", "\xef\xbb\xbf" + url, "\"" + url + "\" \n\n", utf16} {
		path := filepath.Join(t.TempDir(), "url")
		if err := os.WriteFile(path, []byte(content), 0o600); err != nil {
			t.Fatal(err)
		}
		if cfg, _, err := Load([]string{"DATABASE_URL_FILE='" + path + "'", "KAFKA_BROKERS=k:9092"}); err != nil || cfg.Database.URL != url {
			t.Errorf("%q: %q, %v", content, cfg.Database.URL, err)
		}
	}
}

func TestGoDurationSyntax(t *testing.T) {
	for text, want := range map[string]time.Duration{"1h30m": 90 * time.Minute, "1.5s": 1500 * time.Millisecond, "0": 0, "250us": 250 * time.Microsecond} {
		if got, err := parseDuration(text); err != nil || got != want {
			t.Errorf("%s: %v, %v", text, got, err)
		}
	}
}

// settingOf returns the parsed value of a variable.
func settingOf(cfg Config, name string) any {
	for _, s := range Settings() {
		if s.Name == name {
			return reflect.ValueOf(cfg).FieldByIndex(s.index).Interface()
		}
	}
	return nil
}
