package config

import (
	"errors"
	"flag"
	"fmt"
	"log/slog"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
)

var update = flag.Bool("update", false, "write the tables of settings into docs/reference/configuration.md")

// minimalEnv returns the required variables, followed by more.
func minimalEnv(more ...string) []string {
	return append([]string{"DATABASE_URL=postgres://relay:hunter22@db.internal:5433/shop", "KAFKA_BROKERS=k1:9092,k2:9092", "HOME=/home/me"}, more...)
}

func TestDefaults(t *testing.T) {
	cfg, warnings, err := Load(minimalEnv("LOG_LEVEL=debug"))
	if err != nil || len(warnings) != 0 {
		t.Fatalf("%v, warnings %q", err, warnings)
	}
	if cfg.Outbox.Table != "public.outbox" || cfg.Outbox.Columns.EventID != "event_id" || cfg.Router.Format != "native" ||
		cfg.Replication.Slot != "walrelay" || cfg.HTTP.Addr != "127.0.0.1:8080" || cfg.Log.Level != slog.LevelDebug ||
		len(cfg.Kafka.Brokers) != 2 || cfg.Relay.MemoryLimit != 64<<20 {
		t.Errorf("got %+v", cfg)
	}
}

func TestAllProblemsAreReportedByVariable(t *testing.T) {
	_, _, err := Load([]string{
		"DATABASE_URL=postgres://relay:hunter22@db:port/shop",
		"KAFKA_BROKERS=",
		"KAFKA_LINGER=soon",
		"KAFKA_TOPIC_CREATE=perhaps",
		"KAFKA_TOPIC_PARTITIONS=many",
		"KAFKA_COMPRESSION=rar",
		"RELAY_MEMORY_LIMIT=lots",
		"RELAY_SHUTDOWN_TIMEOUT=1h",
		"LOG_LEVEL=loud",
		"LOG_FORMAT=xml",
		"HTTP_ADDR=here",
		"ROUTER_TPIC={service}",
		"OUTBOX_COLUM_ID=nr",
		"OUTBOX_COLUMN_KEY=customer",
		"OUTBOX_TABLE=a.b.c",
	})

	var problems Problems
	if !errors.As(err, &problems) {
		t.Fatalf("got %v", err)
	}

	text := err.Error()
	for _, want := range []string{
		"DATABASE_URL cannot be read", "KAFKA_BROKERS is not set: ", `KAFKA_LINGER: "soon" is not a duration`,
		`KAFKA_TOPIC_CREATE: "perhaps" is neither true nor false`, `KAFKA_TOPIC_PARTITIONS: "many" is not a whole number`,
		"KAFKA_COMPRESSION: ", `RELAY_MEMORY_LIMIT: "lots" is not a size`, "RELAY_SHUTDOWN_TIMEOUT: 1h0m0s is out of range",
		`LOG_LEVEL: "loud" is unknown`, `LOG_FORMAT: "xml"`, `HTTP_ADDR: "here"`,
		"ROUTER_TPIC is unknown: did you mean ROUTER_TOPIC?", "OUTBOX_COLUM_ID is unknown: did you mean OUTBOX_COLUMN_ID?",
		"OUTBOX_COLUMN_KEY is unknown", `OUTBOX_TABLE: "a.b.c" is not a table name`,
	} {
		if !strings.Contains(text, want) {
			t.Errorf("not reported: %s", want)
		}
	}

	if lines := strings.Count(text, "\n") + 1; lines != 15 || len(problems) != 15 {
		t.Errorf("%d lines, %d problems for 15 mistakes:\n%s", lines, len(problems), text)
	}
	if strings.Contains(text, "hunter22") {
		t.Errorf("the password is printed:\n%s", text)
	}
}

func TestRequiredVariables(t *testing.T) {
	_, _, err := Load(nil)
	text := err.Error()
	if strings.Count(text, "\n") != 1 || !strings.Contains(text, "DATABASE_URL (or DATABASE_URL_FILE) is not set") ||
		!strings.Contains(text, "KAFKA_BROKERS is not set") {
		t.Errorf("got %s", text)
	}
}

func TestLibpqVariables(t *testing.T) {
	t.Setenv("PGHOST", "db.internal")
	t.Setenv("PGUSER", "relay")
	t.Setenv("PGDATABASE", "shop")
	t.Setenv("PGPASSWORD", "hunter22")
	cfg, _, err := Load([]string{"KAFKA_BROKERS=k:9092", "PGHOST=db.internal"})
	if err != nil || cfg.Database.Redacted() != "postgres://relay@db.internal:5432/shop" {
		t.Errorf("%s, %v", cfg.Database.Redacted(), err)
	}

	t.Setenv("PGSSLMODE", "hunter22")
	if _, _, err := Load([]string{"KAFKA_BROKERS=k:9092", "PGHOST=db.internal"}); err == nil || strings.Contains(err.Error(), "hunter22") {
		t.Errorf("unreadable: %v", err)
	}
	if _, _, err := Load(minimalEnv("PGHOST=db.internal", "PGSSLMODE=wrong")); err == nil {
		t.Error("DATABASE_URL is read together with libpq's variables, and a wrong one is not reported")
	}
	if _, _, err := Load([]string{"KAFKA_BROKERS=k:9092", "PGUSER=relay"}); err == nil || !strings.Contains(err.Error(), "PGHOST") {
		t.Errorf("no server: %v", err)
	}
}

func TestUnknownVariables(t *testing.T) {
	_, warnings, err := Load(minimalEnv("OUTBOX_DB=shop", "RELAY_ENV=prod", "KAFKA_HOME=/opt/kafka",
		"KAFKA_HEAP_OPTS=-Xmx1g", "HTTP_PROXY=http://proxy:3128", "LOG_DIR=/var/log",
		"OUTBOX_SERVICE_HOST=10.0.0.1", "OUTBOX_SERVICE_PORT_HTTP=80", "OUTBOX_PORT=tcp://10.0.0.1:80", "RELAY_PORT_80_TCP_ADDR=10.0.0.1",
		"KAFKA_PORT_9092_TCP=tcp://10.0.0.1:9092", "DATABASE_NAME=shop"))
	if err != nil {
		t.Fatal(err)
	}

	var output []string
	for _, w := range warnings {
		name, _, _ := strings.Cut(w, " ")
		output = append(output, name)
	}
	if want := []string{"KAFKA_HEAP_OPTS", "KAFKA_HOME", "OUTBOX_DB", "RELAY_ENV"}; !slices.Equal(output, want) {
		t.Errorf("warnings about %q, want %q", output, want)
	}

	for typo, want := range map[string]string{
		"KAFKA_BROKER": "KAFKA_BROKERS", "OUTBOX_TABEL": "OUTBOX_TABLE", "DATABASE_URI": "DATABASE_URL", "LOG_LEVLE": "LOG_LEVEL",
		"DATABASE_URL_FIL": "DATABASE_URL_FILE", "relay_mode": "RELAY_MODE",
	} {
		if _, _, err := Load(minimalEnv(typo + "=x")); err == nil || !strings.Contains(err.Error(), typo+" is unknown: did you mean "+want+"?") {
			t.Errorf("%s: %v", typo, err)
		}
	}

	if _, warnings, err := Load(minimalEnv("KAKFA_CLIENT_ID=x", "SMTP_ADDR=x")); err != nil ||
		len(warnings) != 1 || !strings.Contains(warnings[0], "KAFKA_CLIENT_ID") {
		t.Errorf("misspelt prefix: %q, %v", warnings, err)
	}
}

func TestShortNamesWithAMisspeltPrefix(t *testing.T) {
	for typo, want := range map[string]string{
		"ROUTE_TOPIC": "ROUTER_TOPIC", "ROUTR_TOPIC": "ROUTER_TOPIC", "ROUT_TOPIC": "ROUTER_TOPIC", "KAFAK_TLS": "KAFKA_TLS", "KAFKATLS": "KAFKA_TLS",
		"REALY_MODE": "RELAY_MODE", "OUTBX_TABLE": "OUTBOX_TABLE", "HTP_ADDR": "HTTP_ADDR",
		"KAFKA_SASL_KERBEROS_KEYTAB": "KAFKA_SASL_KERBEROS_KEYTAB_FILE",
		"SMTP_ADDR":                  "", "FTP_ADDR": "", "GO_LEVEL": "", "TOPIC": "", "PATH": "",
	} {
		_, warnings, err := Load(minimalEnv(typo + "=x"))
		if want != "" {
			want = typo + " has no effect: did you mean " + want + "?"
		}
		if got := strings.Join(warnings, "\n"); err != nil || got != want {
			t.Errorf("%s: warnings %q, want %q: %v", typo, got, want, err)
		}
	}
}

func TestGuessedPrefixes(t *testing.T) {
	for guess, want := range map[string]string{
		"POLL_INTERVAL":         "POLLING_INTERVAL",
		"WALRELAY_MODE":         "RELAY_MODE",
		"WALRELAY_ROUTER_TOPIC": "ROUTER_TOPIC",
		"WALRELAY_DATABASE_URL": "", // DATABASE_URL is set too
		"WALRELAY_VERSION":      "",
		"WALRELAY_CACHE":        "",
		"POLL_TIMEOUT":          "",
	} {
		if want != "" {
			want = guess + " has no effect: did you mean " + want + "?"
		}

		_, warnings, err := Load(minimalEnv(guess + "=x"))
		if got := strings.Join(warnings, "\n"); err != nil || got != want {
			t.Errorf("%s: warnings %q, want %q: %v", guess, got, want, err)
		}
	}
}

// Container images often have _FILE forms of their variables, but libpq has none.
func TestFileFormsOfLibpqVariables(t *testing.T) {
	for _, name := range []string{"PGPASSWORD", "PGUSER", "PGHOST", "PGPORT", "PGDATABASE"} {
		_, warnings, err := Load(minimalEnv(name + "_FILE=/run/secrets/x"))
		if want := name + "_FILE has no effect: set " + name + ", or use DATABASE_URL_FILE"; err != nil || strings.Join(warnings, "\n") != want {
			t.Errorf("warnings %q, want %q: %v", warnings, want, err)
		}
	}

	// An entrypoint script has read the file.
	if _, warnings, err := Load(minimalEnv("PGPASSWORD_FILE=/run/secrets/x", "PGPASSWORD=x")); err != nil || len(warnings) > 0 {
		t.Errorf("with PGPASSWORD: warnings %q: %v", warnings, err)
	}
}

func TestNamesOfOtherKafkaClients(t *testing.T) {
	for theirs, ours := range map[string]string{
		"KAFKA_BOOTSTRAP_SERVERS": "KAFKA_BROKERS",
		"KAFKA_USERNAME":          "KAFKA_SASL_USERNAME",
		"KAFKA_PASSWORD":          "KAFKA_SASL_PASSWORD",
		"KAFKA_SECURITY_PROTOCOL": "KAFKA_TLS and KAFKA_SASL_MECHANISM",
		"KAFKA_TOPIC":             "ROUTER_TOPIC",
	} {
		_, warnings, err := Load(minimalEnv(theirs + "=x"))
		if got, want := strings.Join(warnings, "\n"), theirs+" has no effect: walrelay uses "+ours; err != nil || got != want {
			t.Errorf("warnings %q, want %q: %v", got, want, err)
		}
	}

	for theirs, ours := range foreignNames {
		for _, name := range ours {
			if !slices.Contains(variableNames(), name) {
				t.Errorf("%s leads to %s, which is no setting", theirs, name)
			}
		}

		if _, warnings, err := Load(minimalEnv(theirs + "=x")); err != nil || !strings.Contains(fmt.Sprint(warnings), ours[0]) {
			t.Errorf("%s: warnings %q: %v", theirs, warnings, err)
		}
	}
}

// Commands print no warnings after an error.
func TestMissingBrokersErrorNamesTheForeignVariable(t *testing.T) {
	_, _, err := Load([]string{"DATABASE_URL=postgres://relay@db/shop", "KAFKA_BOOTSTRAP_SERVERS=kafka:9092"})
	if !errors.Is(err, ErrNotSet) || !strings.Contains(err.Error(), "rename KAFKA_BOOTSTRAP_SERVERS") {
		t.Errorf("got %v", err)
	}
}

func TestExamplesOfRetentionAreValid(t *testing.T) {
	_, _, err := Load(minimalEnv("OUTBOX_RETENTION=7days"))
	if err == nil {
		t.Fatal("7days was accepted")
	}

	_, examples, _ := strings.Cut(err.Error(), "such as ")
	for example := range strings.SplitSeq(examples, " or ") {
		if _, _, err := Load(minimalEnv("OUTBOX_RETENTION=" + example)); err != nil || example == "" {
			t.Errorf("the example %q: %v", example, err)
		}
	}
}

func TestSecretsFromFiles(t *testing.T) {
	path := filepath.Join(t.TempDir(), "url")
	if err := os.WriteFile(path, []byte("postgres://relay@db/fromfile\n"), 0o600); err != nil {
		t.Fatal(err)
	}

	cfg, _, err := Load([]string{"DATABASE_URL_FILE=" + path, "KAFKA_BROKERS=k:9092"})
	if err != nil || cfg.Database.URL != "postgres://relay@db/fromfile" {
		t.Errorf("%q, %v", cfg.Database.URL, err)
	}
	if _, _, err := Load(minimalEnv("DATABASE_URL_FILE=" + path)); err == nil || !strings.Contains(err.Error(), "both set") {
		t.Errorf("both: %v", err)
	}
	if _, _, err := Load([]string{"DATABASE_URL_FILE=" + path + "x", "KAFKA_BROKERS=k:9092"}); err == nil ||
		!strings.Contains(err.Error(), "DATABASE_URL_FILE: the file cannot be read") {
		t.Errorf("missing: %v", err)
	}
}

func TestDatabasePasswordIsRedacted(t *testing.T) {
	for _, url := range []string{
		"postgres://relay:hunter22@db:port/shop",
		"postgres://relay:hunter22@db:99999999/shop",
		"postgres://relay:hunter22%zz%41@db/shop",
		"postgres://relay:hunter22@db/shop?sslmode=hunter22",
		"postgres://relay:hunter22@[::1/shop",
		"postgre://relay:hunter22@db/shop",
		"host=db password=hunter22 port=x",
		"host=db password='hunter22 port=1",
		"host=db user=a password=hunter22 connect_timeout=hunter22",
		"hunter22",
	} {
		d := Database{URL: url}
		errs := d.Validate()
		if len(errs) == 0 {
			t.Errorf("%q was accepted", url)
		}
		if text := errors.Join(errs...); text != nil && strings.Contains(text.Error(), "hunter22") {
			t.Errorf("%q: %v", url, text)
		}
		if strings.Contains(d.Redacted(), "hunter22") {
			t.Errorf("%q: redacted as %s", url, d.Redacted())
		}
	}
	for url, want := range map[string]string{
		"postgres://relay:hunter22@db.internal:5433/shop":    "postgres://relay@db.internal:5433/shop",
		"host=/run/pg user=relay password=hunter22 dbname=s": "postgres://relay@/s?host=/run/pg&port=5432",
		"postgres://relay:hunter22@b:5433,a:5432/shop":       "postgres://relay@b:5433,a:5432/shop",
		"host=::1,db user=relay dbname=s":                    "postgres://relay@[::1]:5432,db:5432/s",
		"host=db,/run/pg port=1,2 user=relay dbname=s":       "postgres://relay@/s?host=db,/run/pg&port=1,2",
	} {
		if got := (Database{URL: url}).Redacted(); got != want {
			t.Errorf("redacted %s, want %s", got, want)
		}
	}
}

// Every setting has a unique name, a description and a known prefix.
func TestSettingsAreComplete(t *testing.T) {
	seen := map[string]bool{}
	required := 0
	for _, s := range Settings() {
		if seen[s.Name] {
			t.Errorf("%s is defined twice", s.Name)
		}

		seen[s.Name] = true
		if s.Required {
			required++
		}
		if !strings.HasSuffix(s.Doc, ".") || s.Required && s.Default != "" {
			t.Errorf("%s: default %q, doc %q", s.Name, s.Default, s.Doc)
		}
		if !hasPrefix(s.Name, ownPrefixes) && !hasPrefix(s.Name, sharedPrefixes) {
			t.Errorf("%s has a prefix that the check of misspelt names does not know", s.Name)
		}
	}
	if required != 2 {
		t.Errorf("%d settings are required, DATABASE_URL and KAFKA_BROKERS alone should be", required)
	}
}

func TestSettingsDocIsCurrent(t *testing.T) {
	const path = "../docs/reference/configuration.md"
	const begin, end = "<!-- settings: go test ./config -update -->\n", "<!-- end of settings -->"
	content, err := os.ReadFile(path)
	if err != nil {
		t.Fatal(err)
	}

	before, rest, found := strings.Cut(string(content), begin)
	old, after, closed := strings.Cut(rest, end)
	if !found || !closed {
		t.Fatalf("%s lacks %q or %q", path, begin, end)
	}

	switch {
	case old == markdown():
	case *update:
		if err := os.WriteFile(path, []byte(before+begin+markdown()+end+after), 0o644); err != nil {
			t.Fatal(err)
		}
	default:
		t.Error("the tables of settings in docs/reference/configuration.md are out of date: run make settings")
	}
}

func TestEffectiveSettings(t *testing.T) {
	cfg, _, err := Load([]string{
		"DATABASE_URL=postgres://me:secret@db/shop", "KAFKA_BROKERS=a:1,b:2", "RELAY_MODE=WAL", "KAFKA_SASL_MECHANISM=plain",
		"KAFKA_SASL_USERNAME=u", "KAFKA_SASL_PASSWORD=hush", "LOG_LEVEL=info", "KAFKA_TOPIC_CONFIG=retention.ms=1, cleanup.policy=compact,delete",
	})
	if err != nil {
		t.Fatal(err)
	}

	got := map[string]Value{}
	for _, v := range Effective(cfg) {
		got[v.Name] = v
	}

	for name, want := range map[string]Value{
		"DATABASE_URL": {Value: "postgres://me@db:5432/shop"}, "KAFKA_BROKERS": {Value: "a:1,b:2"}, "RELAY_MODE": {Value: "wal"},
		"KAFKA_SASL_PASSWORD": {Value: "(set)"}, "LOG_LEVEL": {Value: "INFO", Default: true}, "RELAY_SWEEP_INTERVAL": {Value: "1m0s", Default: true},
		"KAFKA_TOPIC_CONFIG": {Value: "retention.ms=1,cleanup.policy=compact,delete"},
	} {
		if want.Name = name; got[name] != want {
			t.Errorf("%+v, want %+v", got[name], want)
		}
	}

	for name, v := range got {
		if strings.Contains(v.Value, "[") {
			t.Errorf("%s is shown in Go's notation: %s", name, v.Value)
		}
	}
}
