package harness

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"net/url"
	"os"
	program "os/exec"
	"path/filepath"
	"sync"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/sr"

	"walrelay/internal/localdev"
	"walrelay/test/harness/jars"
)

const apicurioVersion = "2.3.1.Final"

// SchemaRegistry is a real, in-memory Apicurio Registry.
type SchemaRegistry struct {
	URL    string // Confluent-compatible API endpoint, for ROUTER_SCHEMA_REGISTRY_URL
	client *sr.Client
	mu     sync.Mutex // concurrent registrations time out on a lock in Apicurio's in-memory database
}

// StartApicurio starts a registry that stops with the test, and downloads it on first use. The
// test must call Only(t, Apicurio) first.
func StartApicurio(t testing.TB) *SchemaRegistry {
	t.Helper()
	install, err := jars.Find(t.Context(), localConfig(), jars.Program{
		Name: "Apicurio Registry " + apicurioVersion, Folder: "apicurio-" + apicurioVersion, Prepare: unpackApicurio,
	}, true, nil)
	if errors.Is(err, jars.ErrUnavailable) {
		Skip(t, "Apicurio Registry", err.Error())
	}

	ports, portErr := localdev.FreePorts(1)
	log, logErr := os.Create(filepath.Join(t.TempDir(), "apicurio.log"))
	if err := errors.Join(err, portErr, logErr); err != nil {
		t.Fatal(err)
	}
	defer log.Close()

	server := program.CommandContext(t.Context(), install.Java, "-Xmx400m", "-XX:+UseSerialGC", "-XX:TieredStopAtLevel=1",
		"-Dquarkus.http.host=127.0.0.1", fmt.Sprint("-Dquarkus.http.port=", ports[0]),
		"-jar", filepath.Join(install.Folder, "app", "apicurio-registry-app-"+apicurioVersion+"-runner.jar"))

	server.Dir = t.TempDir()
	server.Stdout = log
	server.Stderr = log
	if err := server.Start(); err != nil {
		t.Fatal(err)
	}

	starting, cancel := context.WithTimeout(t.Context(), 3*time.Minute)
	exited := make(chan error, 1)
	go func() { defer cancel(); exited <- server.Wait() }()
	t.Cleanup(func() { <-exited })

	r := &SchemaRegistry{URL: fmt.Sprintf("http://127.0.0.1:%d/apis/ccompat/v6", ports[0])}
	r.client, err = sr.NewClient(sr.URLs(r.URL), sr.HTTPClient(&http.Client{Timeout: time.Minute, Transport: &http.Transport{DisableKeepAlives: true}}))
	if err != nil {
		t.Fatal(err)
	}

	for ; starting.Err() == nil; time.Sleep(100 * time.Millisecond) {
		_, err = r.client.Subjects(starting)
		if err == nil {
			return r
		}
	}

	output, _ := os.ReadFile(log.Name())
	t.Fatalf("Apicurio Registry did not start: %v\n%s", err, output)
	return nil
}

// Register adds a JSON schema to a subject and returns its id. Apicurio needs "$schema" in it to
// recognize the type.
func (r *SchemaRegistry) Register(t testing.TB, subject, schema string, references ...sr.SchemaReference) int {
	t.Helper()
	return r.RegisterSchema(t, subject, sr.Schema{Schema: schema, Type: sr.TypeJSON, References: references})
}

// RegisterSchema is Register for a schema of any type.
func (r *SchemaRegistry) RegisterSchema(t testing.TB, subject string, request sr.Schema) int {
	t.Helper()
	r.mu.Lock()
	defer r.mu.Unlock()
	var response struct{ ID int }
	if err := r.client.Do(t.Context(), http.MethodPost, "/subjects/"+url.PathEscape(subject)+"/versions", request, &response); err != nil {
		t.Fatalf("register %s: %v", subject, err)
	}
	return response.ID
}

func unpackApicurio(ctx context.Context, in *jars.Install) error {
	cmd := program.CommandContext(ctx, "mvn", "-q", "-B", "org.apache.maven.plugins:maven-dependency-plugin:3.8.1:unpack",
		"-Dartifact=io.apicurio:apicurio-registry-app:"+apicurioVersion+":tar.gz:all", "-DoutputDirectory="+filepath.Join(in.Folder, "app"))
	cmd.Dir = in.Folder
	if out, err := cmd.CombinedOutput(); err != nil {
		return fmt.Errorf("download Apicurio Registry: %w\n%s", err, out)
	}
	return nil
}
