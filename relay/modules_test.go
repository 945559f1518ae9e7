package relay

import (
	"log/slog"
	"os"
	"runtime/debug"
	"strings"
	"testing"
)

func TestUntestedClientIsLogged(t *testing.T) {
	for name, c := range map[string]struct {
		module debug.Module
		want   string
	}{
		"tested":         {module: debug.Module{Path: kafkaClientModule, Version: testedKafkaClient}},
		"another module": {module: debug.Module{Path: kafkaClientModule + "/pkg/kmsg", Version: "v1.99.0"}},
		"newer":          {module: debug.Module{Path: kafkaClientModule, Version: "v1.99.0"}, want: "version=v1.99.0"},
		"replaced by the tested one": {
			module: debug.Module{Path: kafkaClientModule, Version: "v1.99.0", Replace: &debug.Module{Version: testedKafkaClient}},
		},
		"replaced by a directory": {
			module: debug.Module{Path: kafkaClientModule, Version: testedKafkaClient, Replace: &debug.Module{Version: "(devel)"}},
			want:   "version=(devel)",
		},
	} {
		var log strings.Builder
		warnOfUntestedClient(slog.New(slog.NewTextHandler(&log, nil)), []*debug.Module{&c.module})

		if got := log.String(); (got == "") != (c.want == "") || !strings.Contains(got, c.want) {
			t.Errorf("%s: logged %q, want %q", name, got, c.want)
		}
	}
}

func TestTestedClientIsCurrent(t *testing.T) {
	for _, path := range []string{"../go.mod", "../docs/events/go.md"} {
		text, err := os.ReadFile(path)
		if err != nil {
			t.Fatal(err)
		}
		if !strings.Contains(string(text), "franz-go "+testedKafkaClient) {
			t.Errorf("%s does not have franz-go %s", path, testedKafkaClient)
		}
	}
}
