package sink

import (
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"log/slog"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kfake"
	"github.com/twmb/franz-go/pkg/sr"

	"walrelay/router"
	"walrelay/sink/registry"
	"walrelay/test/harness"
)

const schemaResponse = `{"id": 7, "version": 1, "schemaType": "JSON", "schema": "{}"}`

func openRegistry(t *testing.T, cfg registry.Config) *registry.Client {
	t.Helper()
	r, err := registry.New(cfg, slog.New(slog.DiscardHandler))
	if err = errors.Join(append(cfg.Validate(), err)...); err != nil {
		t.Fatal(err)
	}
	return r
}

func TestRegistryErrorsAreRetried(t *testing.T) {
	for _, c := range []struct {
		status int
		body   string
	}{
		{404, "404 page not found"}, {404, `{"error_code": 404}`}, {401, `{"error_code": 401}`}, {403, ""},
		{429, ""}, {503, ""}, {200, "<html>"}, {200, "{}"},
	} {
		t.Run(fmt.Sprint(c), func(t *testing.T) {
			t.Parallel()
			k := startFake(t, kfake.SeedTopics(1, "orders"))
			r := fakeRegistry(t)
			var requests atomic.Int32
			r.Intercept(func(w http.ResponseWriter, _ *http.Request) bool {
				failing := requests.Add(1) <= 3
				if failing {
					http.Error(w, c.body, c.status)
				}
				return failing
			})

			p := start(t, k, func(c *Config) { c.Schemas.URL, c.UnknownTopicWait = r.URL(), 0 })
			p.send(0, "orders", "k", "{}")
			if got := string(k.read(t, "orders", 1)[0][0].Value); got != orderPrefix+"{}" {
				t.Errorf("value %q", got)
			}
		})
	}
}

func checkTopic(t *testing.T, r *registry.Client, topic string) error {
	_, err := r.SchemaType(t.Context(), topic, "")
	return err
}

// backdate makes a topic's cached schema older.
func (r *running) backdate(topic string, by time.Duration) {
	c := &r.topics.get(topic).schemas
	c.mu.Lock()
	defer c.mu.Unlock()
	cached := c.byRecord[""]
	cached.loadedAt = cached.loadedAt.Add(-by)
	c.byRecord[""] = cached
}

func TestSchemaRefresh(t *testing.T) {
	t.Parallel()
	k := startFake(t, kfake.SeedTopics(1, "orders"))
	r := fakeRegistry(t)
	var failures atomic.Int32
	r.Intercept(func(w http.ResponseWriter, _ *http.Request) bool {
		failing := failures.Add(-1) >= 0
		if failing {
			w.WriteHeader(http.StatusServiceUnavailable)
		}
		return failing
	})

	register := func(id int, field string) {
		r.SeedSchema("orders-value", id, id, sr.Schema{Schema: fmt.Sprintf(`{"required": [%q]}`, field), Type: sr.TypeJSON})
	}
	p := start(t, k, func(c *Config) { c.Schemas = registry.Config{URL: r.URL(), Check: true, Refresh: time.Hour} })
	p.send(0, "orders", "k", `{"id": 1}`)

	register(3, "id")
	p.backdate("orders", 2*time.Hour)
	p.send(1, "orders", "expired schema", `{"id": 1}`)

	register(4, "a")
	p.send(2, "orders", "mismatch triggers a refresh", `{"a": 1}`)

	register(5, "b")
	failures.Store(5)
	p.backdate("orders", 2*time.Hour)
	p.send(3, "orders", "cached during an outage", `{"a": 1}`)
	if err := p.try(4, router.Record{Topic: "orders", Value: []byte(`{"b": 1}`)}); err != nil {
		t.Fatalf("rejected by an unconfirmed schema: %v", err)
	}

	records := k.read(t, "orders", 5)[0]
	for i, want := range []byte{3, 4, 4, 5} {
		if r := records[i+1]; r.Value[4] != want {
			t.Errorf("%s: schema %d, want %d", r.Key, r.Value[4], want)
		}
	}
}

func TestRegistryFailoverAndCredentials(t *testing.T) {
	t.Parallel()
	address := func(typed, password string, status int) string {
		s := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			if _, got, _ := r.BasicAuth(); got != password || r.URL.Path != "/api/subjects/shop.orders/versions/latest" {
				t.Errorf("%s with password %q, want %q", r.URL.Path, got, password)
			}
			http.Error(w, schemaResponse, status)
		}))
		t.Cleanup(s.Close)
		return "http://" + typed + s.Listener.Addr().String() + "/api"
	}

	urls := []string{address("key:12/a+b,c@d%#@", "12/a+b,c@d%#", 503), address("key:a%2Fb@", "a/b", 404), address("", "a/b", 200)}
	if err := checkTopic(t, openRegistry(t, registry.Config{URL: strings.Join(urls, ", "), Subject: "shop.{topic}"}), "orders"); err != nil {
		t.Fatal(err)
	}
}

func TestRegistryHeaders(t *testing.T) {
	t.Parallel()
	s := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		got := []string{r.Header.Get("Authorization"), r.Header.Get("target-sr-cluster"), r.Header.Get("Confluent-Identity-Pool-Id")}
		if strings.Join(got, "|") != "Bearer token|lsrc-1|pool=2" {
			w.WriteHeader(http.StatusUnauthorized)
		}
		fmt.Fprint(w, schemaResponse)
	}))
	defer s.Close()

	cfg := registry.Config{URL: s.URL, Token: secretOf("token")}
	if err := checkTopic(t, openRegistry(t, cfg), "t"); !strings.Contains(fmt.Sprint(err), "ROUTER_SCHEMA_REGISTRY_HEADERS") {
		t.Errorf("without headers: %v", err)
	}
	cfg.Headers = "target-sr-cluster=lsrc-1, Confluent-Identity-Pool-Id = pool=2"
	if err := checkTopic(t, openRegistry(t, cfg), "t"); err != nil {
		t.Errorf("with headers: %v", err)
	}
}

func TestRegistryMutualTLSAndToken(t *testing.T) {
	t.Parallel()
	ca := harness.NewAuthority(t, "ca")
	until := time.Now().Add(time.Hour)
	server := ca.Issue(t, "registry", until, "127.0.0.1")
	client := ca.Issue(t, "relay", until)
	pair, err := tls.LoadX509KeyPair(server.CertFile, server.KeyFile)
	root, readErr := os.ReadFile(ca.File)
	if err = errors.Join(err, readErr); err != nil {
		t.Fatal(err)
	}

	s := httptest.NewUnstartedServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if r.Header.Get("Authorization") != "Bearer rotated" {
			http.Error(w, r.Header.Get("Authorization"), http.StatusUnauthorized)
			return
		}
		fmt.Fprint(w, schemaResponse)
	}))

	s.TLS = &tls.Config{Certificates: []tls.Certificate{pair}, ClientAuth: tls.RequireAndVerifyClientCert, ClientCAs: x509.NewCertPool()}
	s.TLS.ClientCAs.AppendCertsFromPEM(root)
	s.StartTLS()
	defer s.Close()

	_, _ = x509.SystemCertPool() // on a busy machine, the first load of the system's CAs could use up the request's timeout
	if err := checkTopic(t, openRegistry(t, registry.Config{URL: s.URL}), "t"); !strings.Contains(fmt.Sprint(err), "ROUTER_SCHEMA_REGISTRY_CA_FILE") {
		t.Errorf("unknown CA: %v", err)
	}

	tokenFile := filepath.Join(t.TempDir(), "token")
	token := secretOf("expired")
	token.FromFile(tokenFile)
	r := openRegistry(t, registry.Config{URL: s.URL, CAFile: ca.File, CertFile: client.CertFile, KeyFile: client.KeyFile, Token: token})
	if err := fmt.Sprint(checkTopic(t, r, "t")); !strings.Contains(err, "HTTP 401") || strings.Contains(err, "expired") {
		t.Errorf("old token: %v", err)
	}
	if err := errors.Join(os.WriteFile(tokenFile, []byte("rotated\n"), 0o600), checkTopic(t, r, "t")); err != nil {
		t.Errorf("new token: %v", err)
	}
}
