package deploy

import (
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"github.com/santhosh-tekuri/jsonschema/v6"
	"go.yaml.in/yaml/v3"

	"walrelay/config"
	"walrelay/test/harness"
)

const (
	compose    = "../../deploy/compose.yaml"
	kubernetes = "../../deploy/kubernetes/walrelay.yaml"

	// Supplies the schema. It is only read, so go.mod does not list it.
	composeModule = "github.com/compose-spec/compose-go/v2@v2.16.2"
)

type object = map[string]any

// documents decodes all documents in a YAML file.
func documents(t *testing.T, path string) (all []object) {
	t.Helper()
	decoder := yaml.NewDecoder(strings.NewReader(read(t, path)))
	for {
		var one object
		err := decoder.Decode(&one)
		if errors.Is(err, io.EOF) {
			return all
		}
		if err != nil {
			t.Fatalf("%s: %v", path, err)
		}
		all = append(all, one)
	}
}

// module returns the directory of a Go module, or skips the test if it is unavailable.
func module(t *testing.T, what, name string) string {
	t.Helper()
	cmd := exec.CommandContext(t.Context(), "go", "mod", "download", "-json", name)
	cmd.Dir = t.TempDir()
	if os.Getenv(harness.EnvFetch) == "" {
		cmd.Env = append(os.Environ(), "GOPROXY=off")
	}

	out, err := cmd.Output()
	var found struct{ Dir, Error string }
	if json.Unmarshal(out, &found) != nil || found.Dir == "" {
		harness.Skip(t, what, fmt.Sprintf("%s cannot be fetched: %v %s", name, err, found.Error))
	}
	return found.Dir
}

// at returns the value at a path of keys and indexes, or nil.
func at(from any, path ...any) any {
	for _, step := range path {
		switch step := step.(type) {
		case string:
			of, _ := from.(object)
			from = of[step]
		case int:
			of, _ := from.([]any)
			if step >= len(of) {
				return nil
			}
			from = of[step]
		}
	}
	return from
}

// settings validates the variables with config.Load, substituting temporary files for secrets.
func settings(t *testing.T, given map[string]string) config.Config {
	t.Helper()
	var environ []string
	for name, value := range given {
		if setting, secret := strings.CutSuffix(name, "_FILE"); secret && strings.HasPrefix(value, "/run/secrets/") {
			content := "secret"
			if setting == "DATABASE_URL" {
				content = "postgres://walrelay:secret@localhost/shop"
			}
			value = filepath.Join(t.TempDir(), setting)
			if err := os.WriteFile(value, []byte(content), 0o600); err != nil {
				t.Fatal(err)
			}
		}
		environ = append(environ, name+"="+value)
	}

	cfg, warnings, err := config.Load(environ, "KAFKA_BROKERS") // KAFKA_BROKERS may be unset: migrate does not need it
	if err != nil || len(warnings) > 0 {
		t.Errorf("a relay does not take these settings: %v %v", err, warnings)
	}
	return cfg
}

func texts(from any) map[string]string {
	all := map[string]string{}
	of, _ := from.(object)
	for name, value := range of {
		all[name] = fmt.Sprint(value)
	}
	return all
}

func TestCompose(t *testing.T) {
	harness.Only(t, harness.Packaging)
	file := documents(t, compose)[0]
	for _, name := range []string{"relay", "migrate"} {
		given := texts(at(file, "services", name, "environment"))
		if given["DATABASE_URL"] == "" {
			t.Errorf("service %s has no DATABASE_URL", name)
		}
		cfg := settings(t, given)
		if limit := at(file, "services", name, "mem_limit"); limit != nil && limit != fmt.Sprintf("%dm", containerMiB(int64(cfg.Relay.MemoryLimit))) {
			t.Errorf("service %s: memory limit %v does not fit RELAY_MEMORY_LIMIT=%v", name, limit, cfg.Relay.MemoryLimit)
		}
	}

	for name, service := range file["services"].(object) {
		volumes, _ := at(service, "volumes").([]any)
		for _, volume := range volumes {
			path, _, _ := strings.Cut(volume.(string), ":")
			if _, err := os.Stat(filepath.Join(filepath.Dir(compose), path)); err != nil {
				t.Errorf("service %s: %v", name, err)
			}
		}
	}

	t.Run("schema", func(t *testing.T) {
		dir := module(t, "the schema of deploy/compose.yaml", composeModule)
		schema, err := jsonschema.NewCompiler().Compile(filepath.Join(dir, "schema", "compose-spec.json"))
		if err != nil {
			t.Fatal(err)
		}
		if err := schema.Validate(any(file)); err != nil {
			t.Error(err)
		}

		var snippet object
		_, block, _ := strings.Cut(read(t, "../../docs/deploy/development-and-tests.md"), "```yaml\n")
		block, _, _ = strings.Cut(block, "```")
		if err := yaml.Unmarshal([]byte(block), &snippet); err != nil || len(snippet) == 0 {
			t.Fatalf("docs/deploy/development-and-tests.md has no Compose file: %v", err)
		}
		if err := schema.Validate(any(snippet)); err != nil {
			t.Error(err)
		}

		file["services"].(object)["relay"].(object)["memlimit"] = "96m"
		if schema.Validate(any(file)) == nil {
			t.Error("the schema lets a misspelt name pass")
		}
	})
}

func byKind(t *testing.T, path string) map[string]object {
	kinds := map[string]object{}
	for _, o := range documents(t, path) {
		kinds[o["kind"].(string)] = o
	}
	return kinds
}

// variables returns the env entries of a container by name.
func variables(container any) map[string]string {
	all := map[string]string{}
	for _, e := range at(container, "env").([]any) {
		all[at(e, "name").(string)], _ = at(e, "value").(string) // empty for a secretKeyRef
	}
	return all
}

func TestKubernetes(t *testing.T) {
	harness.Only(t, harness.Packaging)
	kinds := byKind(t, kubernetes)
	pods := at(kinds["Deployment"], "spec", "template")
	pod := at(pods, "spec")
	container := at(pods, "spec", "containers", 0)
	given := variables(container)
	mount := at(container, "volumeMounts", 0, "mountPath").(string)
	for name, value := range given {
		if strings.HasSuffix(name, "_FILE") && !strings.HasPrefix(value, mount+"/") {
			t.Errorf("%s=%s is not among the secrets in %s", name, value, mount)
		}
	}

	cfg := settings(t, given)
	if limit := at(container, "resources", "limits", "memory"); limit != fmt.Sprintf("%dMi", containerMiB(int64(cfg.Relay.MemoryLimit))) {
		t.Errorf("memory limit %v does not fit RELAY_MEMORY_LIMIT=%v", limit, cfg.Relay.MemoryLimit)
	}
	if grace := at(pod, "terminationGracePeriodSeconds").(int); float64(grace) <= cfg.Relay.ShutdownTimeout.Seconds() {
		t.Errorf("a relay that waits %v for Kafka is killed after %d s", cfg.Relay.ShutdownTimeout, grace)
	}

	dns := at(kinds["NetworkPolicy"], "spec", "egress", 0)
	const dnsPorts = "[map[port:53 protocol:UDP] map[port:53 protocol:TCP] map[port:5353 protocol:UDP] map[port:5353 protocol:TCP]]"
	if at(dns, "to") != nil || fmt.Sprint(at(dns, "ports")) != dnsPorts {
		t.Errorf("the rule %v does not allow a DNS resolver on the node, or that of OpenShift", dns)
	}

	label := fmt.Sprint(at(pods, "metadata", "labels"))
	for what, selector := range map[string]any{
		"Deployment":          at(kinds["Deployment"], "spec", "selector", "matchLabels"),
		"PodDisruptionBudget": at(kinds["PodDisruptionBudget"], "spec", "selector", "matchLabels"),
		"NetworkPolicy":       at(kinds["NetworkPolicy"], "spec", "podSelector", "matchLabels"), "Service": at(kinds["Service"], "spec", "selector"),
	} {
		if fmt.Sprint(selector) != label {
			t.Errorf("%s selects %v, and the pods have %s", what, selector, label)
		}
	}
}

// containerMiB returns the limit of a container for a RELAY_MEMORY_LIMIT. It leaves room for a command next to the relay.
func containerMiB(limit int64) int64 { return max(limit*3/2, limit+64<<20) >> 20 }
