// The files secure_*_test.go test the walrelay binary against an Apache Kafka broker with TLS, SASL and ACLs,
// including credential rotation and error messages.

package platforms

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kadm"

	"walrelay/postgres"
	"walrelay/test/harness"
	"walrelay/test/harness/kraft"
	"walrelay/test/integration/fixture"
)

const (
	// password is the PLAIN and SCRAM password and the OAuth client secret. It must never be
	// printed.
	password = "s3cr3t-Pass=w,rd"

	insertRow = `INSERT INTO outbox (aggregate_type, aggregate_id, event_type, payload) VALUES ('Order', '42', 'OrderCreated', '{}')`
)

// cluster is a broker with one listener per security configuration, its CAs and its token issuer.
type cluster struct {
	kafka       *harness.Cluster
	ca          *harness.Authority // signs the broker's and the clients' certificates
	untrustedCA *harness.Authority // unknown to the broker
	issuer      *issuer
	kdc         *harness.KDC // nil if Kerberos is not installed

	mtls     *harness.Proxy // proxies the MTLS listener
	renew    *harness.Proxy // proxies the RENEW listener
	kerberos *harness.Proxy // proxies the KERBEROS listener
}

// The subtests share one broker, which is slow to start. Each has its own database, topics and
// users. The cases of a subtest take turns on its database.
func TestSecured(t *testing.T) {
	if testing.Short() {
		t.Skip("starts a server: not with -short")
	}

	w := &cluster{ca: harness.NewAuthority(t, "walrelay test"), untrustedCA: harness.NewAuthority(t, "untrusted"), issuer: newIssuer(t),
		mtls: harness.NewProxy(t), renew: harness.NewProxy(t), kerberos: harness.NewProxy(t)}
	valid := time.Now().Add(time.Hour)
	good := w.ca.Issue(t, "kafka", valid, "127.0.0.1").Both
	tls := func(keystore string) map[string]string {
		return map[string]string{"ssl.keystore.type": "PEM", "ssl.keystore.location": keystore,
			"ssl.truststore.type": "PEM", "ssl.truststore.location": w.ca.File}
	}

	login := func(settings map[string]string) map[string]string {
		const module = "org.apache.kafka.common.security."
		all := map[string]string{
			"sasl.enabled.mechanisms":                        "PLAIN,SCRAM-SHA-256,SCRAM-SHA-512,OAUTHBEARER",
			"plain.sasl.jaas.config":                         module + `plain.PlainLoginModule required user_relay="` + password + `";`,
			"scram-sha-256.sasl.jaas.config":                 module + "scram.ScramLoginModule required;",
			"scram-sha-512.sasl.jaas.config":                 module + "scram.ScramLoginModule required;",
			"oauthbearer.sasl.jaas.config":                   module + "oauthbearer.OAuthBearerLoginModule required;",
			"oauthbearer.connections.max.reauth.ms":          "3600000", // enables reauthentication
			"oauthbearer.sasl.server.callback.handler.class": module + "oauthbearer.OAuthBearerValidatorCallbackHandler",
		}

		for name, value := range settings {
			all[name] = value
		}
		return all
	}

	renew := login(tls(good))
	for _, mechanism := range []string{"plain", "scram-sha-256", "scram-sha-512"} {
		renew[mechanism+".connections.max.reauth.ms"] = "2000"
	}

	mutual := tls(good)
	mutual["ssl.client.auth"] = "required"
	strict := login(tls(good))
	strict["sasl.enabled.mechanisms"] = "SCRAM-SHA-512"
	var optional []harness.KafkaOption
	if w.kdc = harness.NewKDC(t); w.kdc != nil {
		optional = kerberosListener(t, w.kdc, w.kerberos, tls(good))
	}

	w.kafka = harness.OwnKafka(t, append(optional,
		harness.Listener(kraft.Listener{Name: "TLS", Protocol: "SSL", Settings: tls(good)}),
		harness.Listener(kraft.Listener{Name: "MTLS", Protocol: "SSL", Advertised: w.mtls.Addr(), Settings: mutual}),
		harness.Listener(kraft.Listener{Name: "ELSEWHERE", Protocol: "SSL", Settings: tls(w.ca.Issue(t, "kafka", valid, "kafka.internal").Both)}),
		harness.Listener(kraft.Listener{Name: "EXPIRED", Protocol: "SSL", Settings: tls(w.ca.Issue(t, "kafka", time.Now().Add(-time.Minute), "127.0.0.1").Both)}),
		harness.Listener(kraft.Listener{Name: "LOGIN", Protocol: "SASL_SSL", Settings: login(tls(good))}),
		harness.Listener(kraft.Listener{Name: "OPEN", Protocol: "SASL_PLAINTEXT", Settings: login(nil)}),
		harness.Listener(kraft.Listener{Name: "STRICT", Protocol: "SASL_SSL", Settings: strict}),
		harness.Listener(kraft.Listener{Name: "RENEW", Protocol: "SASL_SSL", Advertised: w.renew.Addr(), Settings: renew}),
		// The tests' own clients use the plaintext listener and have full access.
		harness.BrokerSetting("authorizer.class.name", "org.apache.kafka.metadata.authorizer.StandardAuthorizer"),
		harness.BrokerSetting("super.users", "User:ANONYMOUS"),
		harness.BrokerSetting("allow.everyone.if.no.acl.found", "true"),
		harness.BrokerSetting("sasl.oauthbearer.jwks.endpoint.url", w.issuer.keys),
		harness.BrokerSetting("sasl.oauthbearer.expected.audience", audience),
		harness.BrokerSetting("sasl.oauthbearer.expected.issuer", issuerName),
		harness.JavaProperty("org.apache.kafka.sasl.oauthbearer.allowed.urls", w.issuer.keys),
	)...)

	w.mtls.To(w.kafka.BoundAddr(t, "MTLS"))
	w.renew.To(w.kafka.BoundAddr(t, "RENEW"))
	w.user(t, "relay", password)

	t.Run("cases", func(t *testing.T) { // returns when all parallel subtests have finished
		t.Run("tls", w.testTLS)
		t.Run("sasl", w.testSASL)
		t.Run("failures", w.testAuthFailures)
		t.Run("mismatch", w.testMismatch)
		t.Run("forbidden-topic", w.forbiddenTopic)
		t.Run("forbidden-transactions", w.forbiddenTransactions)
		t.Run("rotated-certificate", w.rotatedCertificate)
		t.Run("rotated-password", w.rotatedPassword)
		t.Run("renewed-token", w.renewedToken)
		if w.kdc != nil {
			w.kerberos.To(w.kafka.BoundAddr(t, "KERBEROS"))
			t.Run("kerberos-login", w.kerberosLogin)
			t.Run("kerberos-mistakes", w.kerberosMistakes)
		}
	})
}

// user sets a user's password for both SCRAM mechanisms.
func (cl *cluster) user(t *testing.T, name, password string) {
	t.Helper()
	admin := kadm.NewClient(cl.kafka.Client(t))
	for _, mechanism := range []kadm.ScramMechanism{kadm.ScramSha256, kadm.ScramSha512} { // a request may name a user once
		user := kadm.UpsertSCRAM{User: name, Mechanism: mechanism, Iterations: 4096, Password: password}
		altered, err := admin.AlterUserSCRAMs(fixture.Within(t, fixture.Limit), nil, []kadm.UpsertSCRAM{user})
		if err == nil {
			err = altered.Error()
		}
		if err != nil {
			t.Fatal(err)
		}
	}
}

// fixture configures a relay for the given listener.
func (cl *cluster) fixture(t *testing.T, listener string, env map[string]string) *fixture.Fixture {
	t.Helper()
	options := []fixture.Option{fixture.To(cl.kafka), fixture.Set("KAFKA_BROKERS", cl.kafka.Listener(t, listener))}
	for name, value := range env {
		options = append(options, fixture.Set(name, value))
	}
	return fixture.New(t, options...)
}

// sharedFixture returns a fixture for cases that run one after another, each of which calls configure.
func (cl *cluster) sharedFixture(t *testing.T) *fixture.Fixture {
	t.Helper()
	f := fixture.New(t, fixture.To(cl.kafka))
	f.UseRelayRole(t)
	return f
}

// configure applies the settings until the case ends, and waits for the sessions of the previous relay to end.
// The listener "" is the plaintext one.
func (cl *cluster) configure(t *testing.T, f *fixture.Fixture, listener string, env map[string]string) {
	t.Helper()
	f.Setenv("KAFKA_BROKERS", cl.kafka.Brokers())
	if listener != "" {
		f.Setenv("KAFKA_BROKERS", cl.kafka.Listener(t, listener))
	}
	for name, value := range env {
		f.Setenv(name, value)
		t.Cleanup(func() { f.Setenv(name, "") })
	}

	f.DB.Eventually(fixture.Within(t, fixture.Limit), t, "f", "SELECT EXISTS (SELECT FROM pg_stat_activity WHERE usename = '"+f.Role()+"') "+
		"OR EXISTS (SELECT FROM pg_replication_slots WHERE active AND database = current_database())")
}

// tlsEnv returns settings that trust the broker's CA, plus the given NAME=value pairs.
func (cl *cluster) tlsEnv(more ...string) map[string]string {
	env := map[string]string{"KAFKA_TLS": "true", "KAFKA_TLS_CA_FILE": cl.ca.File}
	for _, m := range more {
		name, value, _ := strings.Cut(m, "=")
		if value == "" {
			delete(env, name)
			continue
		}
		env[name] = value
	}
	return env
}

// expectDelivery runs the relay until it has published two events to a new topic, stops it and returns its log.
func expectDelivery(t *testing.T, f *fixture.Fixture) string {
	t.Helper()
	r := start(t, f).Ready(t)
	await(t, r, `"msg":"streaming"`)

	before := len(f.Rows(t))
	for range 2 {
		f.DB.Text(t, fmt.Sprintf("INSERT INTO outbox (aggregate_type, aggregate_id, event_type, payload) "+
			"VALUES ('Order', '42', 'Created%d', '{}') RETURNING id", before))
	}
	f.Events(t, before+2)
	f.Settled(t)
	r.Stop(t)
	return r.Log()
}

// start starts the relay, and fails the test if it prints the password.
func start(t *testing.T, f *fixture.Fixture) *fixture.Binary {
	t.Helper()
	r := f.Binary(t)
	t.Cleanup(func() {
		if strings.Contains(r.Log(), password) {
			t.Errorf("the password was printed:\n%s", r.Log())
		}
	})
	return r
}

// expectExit asserts that the relay exits with code 1 and an error that contains all substrings.
func expectExit(t *testing.T, f *fixture.Fixture, substrings ...string) {
	t.Helper()
	r := start(t, f)
	if code := r.Code(t); code != 1 {
		t.Errorf("exit code %d, want 1", code)
	}
	lines := strings.Split(strings.TrimSpace(postgres.InlineSQL(r.Log())), "\n")
	message := lines[len(lines)-1]
	t.Log(message)
	fixture.Contains(t, message, append(substrings, "walrelay: ")...)
}

// await waits until the log contains all substrings.
func await(t *testing.T, r *fixture.Binary, substrings ...string) {
	t.Helper()
	limit := time.After(fixture.Limit)
	for _, substring := range substrings {
		for !strings.Contains(r.Log(), substring) {
			select {
			case <-time.After(10 * time.Millisecond):
			case <-limit:
				t.Fatalf("never printed: %s", substring)
			}
		}
	}
}

// writeFile replaces a file atomically.
func writeFile(t *testing.T, path string, content []byte) {
	t.Helper()
	next := path + ".next"
	if err := os.WriteFile(next, content, 0o600); err != nil {
		t.Fatal(err)
	}
	if err := os.Rename(next, path); err != nil {
		t.Fatal(err)
	}
}

func copyFile(t *testing.T, from, to string) {
	t.Helper()
	content, err := os.ReadFile(from)
	if err != nil {
		t.Fatal(err)
	}
	writeFile(t, to, content)
}

func inDir(dir, name string) string { return filepath.Join(dir, name) }
