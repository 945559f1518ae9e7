package main

import (
	"bytes"
	"encoding/json"
	"errors"
	"io"
	"os/exec"
	"slices"
	"strings"
	"testing"
)

// layers orders the engine's packages. Each may import only from earlier layers.
var layers = [][]string{
	{"internal/awsconfig", "internal/panics", "internal/plain", "internal/shard", "internal/size", "internal/rowstatus", "internal/jsontext", "internal/timetext", "internal/http", "internal/usage", "internal/localdev/child", "internal/deadletter/writesql"},
	{"outbox", "internal/postgres", "internal/walsender", "internal/localdev"},
	{"internal/catalog", "internal/daily", "internal/identity", "internal/serde"},
	{"decoder", "router", "inbox"},
	{"checkpoint"},
	{"sink"},
	{"internal/leader", "internal/table"},
	{"internal/state"},
	{"internal/slot", "internal/deadletter"},
	{"internal/delivery", "migrations"},
	{"replication", "polling"},
	{"internal/monitor", "internal/maintenance", "internal/reshard"},
	{"relay"},
	{"internal/config"},
}

// layerOf returns -1 for a package outside the engine.
func layerOf(name string) int {
	return slices.IndexFunc(layers, func(layer []string) bool { return slices.Contains(layer, name) })
}

// allowedImports restricts some packages further.
var allowedImports = map[string][]string{
	"outbox":               {"internal/rowstatus"},
	"inbox":                {"outbox", "internal/identity"},
	"checkpoint":           {"outbox", "internal/deadletter/writesql"},
	"decoder":              {"outbox", "internal/jsontext", "internal/timetext"},
	"router":               {"outbox", "internal/jsontext", "internal/timetext", "internal/identity"},
	"sink":                 {"outbox", "router", "checkpoint", "internal/jsontext", "internal/panics", "internal/plain", "internal/serde", "internal/awsconfig"},
	"internal/postgres":    {"internal/plain", "internal/awsconfig"},
	"internal/leader":      {"internal/postgres", "internal/shard"},
	"internal/walsender":   {},
	"internal/daily":       {"outbox"},
	"examples/go/service":  {"outbox"},
	"examples/go/consumer": {"inbox"},
	"packaging":            {},
}

// impure lists imports that would give a pure package I/O, goroutines or logging.
var impure = []string{"net", "net/http", "os", "log", "log/slog", "os/exec", "sync/errgroup", "context"}

func TestImportsPointOneWay(t *testing.T) {
	for _, p := range listPackages(t) {
		name := strings.TrimPrefix(p.ImportPath, "walrelay/")
		allowed, listed := allowedImports[name]
		layer := layerOf(name)
		for _, path := range p.Imports {
			imported, ours := strings.CutPrefix(path, "walrelay/")
			if name == "decoder" || name == "router" {
				if slices.Contains(impure, path) {
					t.Errorf("%s is pure and imports %s", name, path)
				}
			}
			switch {
			case !ours:
			case strings.HasPrefix(imported, "test/") && !strings.HasPrefix(name, "test/"):
				t.Errorf("%s imports %s: production code must not depend on test code", name, imported)
			case layer >= 0 && (layerOf(imported) < 0 || layerOf(imported) >= layer):
				t.Errorf("%s imports %s, which is not in an earlier layer", name, imported)
			case imported == "sink" && layer >= 0 && layer <= layerOf("replication"):
				t.Errorf("%s imports sink: sources reach Kafka through delivery.Publisher", name)
			case listed && !slices.Contains(allowed, imported):
				t.Errorf("%s imports %s; it may import %v", name, imported, allowed)
			case strings.HasPrefix(name, "internal/localdev") && !strings.HasPrefix(imported, "internal/localdev"):
				t.Errorf("%s imports %s: localdev must not depend on the relay", name, imported)
			}
		}
		if !listed && layer < 0 && !strings.HasPrefix(name, "cmd/") && !strings.HasPrefix(name, "test/") {
			t.Errorf("package %s is in no layer: add it to layers and to docs/architecture.md", name)
		}
	}
}

type goPackage struct {
	ImportPath string
	Imports    []string
	Dir        string
	GoFiles    []string
}

func listPackages(t *testing.T) []goPackage {
	t.Helper()
	cmd := exec.CommandContext(t.Context(), "go", "list", "-json=ImportPath,Imports,Dir,GoFiles", "walrelay/...")
	var stderr bytes.Buffer
	cmd.Stderr = &stderr
	out, err := cmd.Output()
	if err != nil {
		t.Fatalf("go list: %v\n%s", err, stderr.String())
	}
	var all []goPackage
	for dec := json.NewDecoder(bytes.NewReader(out)); ; {
		var p goPackage
		err := dec.Decode(&p)
		if errors.Is(err, io.EOF) {
			break
		}
		if err != nil {
			t.Fatal(err)
		}
		all = append(all, p)
	}
	if len(all) < len(allowedImports) {
		t.Fatalf("only %d packages are listed", len(all))
	}
	return all
}
