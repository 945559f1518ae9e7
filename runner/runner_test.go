package runner_test

import (
	"log/slog"
	"net/http"
	"net/http/httptest"
	"os"
	"runtime"
	"runtime/debug"
	"slices"
	"strings"
	"testing"

	"walrelay/runner"
)

func fromEnv(variables ...string) (o runner.Options, log string, err error) {
	var out strings.Builder
	environ := append([]string{"DATABASE_URL=postgres://shop@127.0.0.1:1/shop", "KAFKA_BROKERS=127.0.0.1:1"}, variables...)
	o, err = runner.FromEnv(environ, slog.New(slog.NewTextHandler(&out, nil)))
	o.Log = slog.New(slog.DiscardHandler)
	return o, out.String(), err
}

func TestFromEnvLeavesTheVariablesOfTheServiceAlone(t *testing.T) {
	_, log, err := fromEnv("LOG_LEVEL=trace", "LOG_FORMAT=pretty", "LOG_LEVELS=a", "HTTP_ADDR=8080", "HTTP_ADDRS=a")
	if err != nil || log != "" {
		t.Errorf("error %v, log %q", err, log)
	}
}

func TestFromEnvOnlyWarnsOfUnknownNames(t *testing.T) {
	for _, name := range []string{"DATABASE_URI", "KAFKA_BROKER", "KAFKA_GROUP", "RELAY_NODE", "OUTBOX_COLUMN_KEY", "PIPELINE_ORDERS_OWNER"} {
		_, log, err := fromEnv("RELAY_PIPELINES=orders", name+"=secret")
		if err != nil || strings.Count(log, "level=WARN") != 1 || !strings.Contains(log, name) || strings.Contains(log, "secret") {
			t.Errorf("%s: error %v, log %q", name, err, log)
		}
	}
}

func TestFromEnvChecksValues(t *testing.T) {
	if _, _, err := fromEnv("RELAY_MODE=smtp"); err == nil || !strings.HasPrefix(err.Error(), "RELAY_MODE") {
		t.Errorf("an invalid value: %v", err)
	}
	if _, _, err := fromEnv("RELAY_MODE=smtp", "RELAY_MODE="); err != nil {
		t.Errorf("an invalid value that is overridden: %v", err)
	}
}

func TestRelayOptions(t *testing.T) {
	o, _, _ := fromEnv("ROUTER_TOPIC=orders")
	if options, err := o.RelayOptions(); err != nil || options.Router.Topic != "orders" || options.Log != o.Log {
		t.Errorf("topic %q, error %v", options.Router.Topic, err)
	}

	for name, value := range map[string]string{"RELAY_SHARDS": "2", "RELAY_PIPELINES": "orders", "OUTBOX_TABLES": "tenant_*.outbox"} {
		o, _, _ := fromEnv(name + "=" + value)
		if _, err := o.RelayOptions(); err == nil || !strings.HasPrefix(err.Error(), name) {
			t.Errorf("%s: %v", name, err)
		}
	}
}

func TestZeroOptionsAreRefused(t *testing.T) {
	_, newErr := runner.New(runner.Options{})
	_, optionsErr := runner.Options{}.RelayOptions()
	for _, err := range []error{newErr, optionsErr, runner.Migrate(t.Context(), runner.Options{})} {
		if err == nil || !strings.Contains(err.Error(), "runner.FromEnv") {
			t.Errorf("the error is %v", err)
		}
	}
}

func TestNewServesTheRoutesAndLeavesTheProcessAlone(t *testing.T) {
	limit := debug.SetMemoryLimit(-1)
	processors := runtime.GOMAXPROCS(0)
	log := slog.Default()
	environ := os.Environ()

	for _, variable := range []string{"RELAY_MEMORY_LIMIT=64MiB", "RELAY_SHARDS=2", "RELAY_PIPELINES=orders", "OUTBOX_TABLES=tenant_*.outbox"} {
		o, _, err := fromEnv(variable)
		if err != nil {
			t.Fatal(err)
		}
		r, err := runner.New(o)
		if err != nil {
			t.Fatal(err)
		}

		handler := http.StripPrefix("/outbox", r.Handler())
		for path, want := range map[string]int{"/": 200, "/status.json": 200, "/metrics": 200, "/healthz": 200, "/readyz": 503} {
			response := httptest.NewRecorder()
			handler.ServeHTTP(response, httptest.NewRequest(http.MethodGet, "/outbox"+path, nil))
			if response.Code != want {
				t.Errorf("%s: %s returns %d, want %d", variable, path, response.Code, want)
			}
		}
	}

	if debug.SetMemoryLimit(-1) != limit || runtime.GOMAXPROCS(0) != processors || slog.Default() != log || !slices.Equal(os.Environ(), environ) {
		t.Error("the memory limit, GOMAXPROCS, the default logger or the environment has changed")
	}
}
