package platforms

import (
	"fmt"
	"log/slog"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/sasl"

	"walrelay/test/harness"
	"walrelay/test/harness/kraft"
	"walrelay/test/integration/fixture"
)

const keytabFile = "KAFKA_SASL_KERBEROS_KEYTAB_FILE"

// kerberosListener returns the options for a broker's listener with GSSAPI, behind the proxy.
func kerberosListener(t *testing.T, kdc *harness.KDC, proxy *harness.Proxy, settings map[string]string) []harness.KafkaOption {
	const principal = "kafka/127.0.0.1"
	kdc.Admin(t, "addprinc", "-randkey", principal)
	settings["sasl.enabled.mechanisms"] = "GSSAPI"
	settings["gssapi.sasl.jaas.config"] = fmt.Sprintf(
		`com.sun.security.auth.module.Krb5LoginModule required useKeyTab=true storeKey=true keyTab=%q principal="%s@%s";`,
		kdc.Keytab(t, principal), principal, harness.Realm)

	return []harness.KafkaOption{
		harness.Listener(kraft.Listener{Name: "KERBEROS", Protocol: "SASL_SSL", Advertised: proxy.Addr(), Settings: settings}),
		harness.BrokerSetting("sasl.kerberos.service.name", "kafka"),
		harness.JavaProperty("java.security.krb5.conf", kdc.Config),
	}
}

// kerberosFixture creates a principal with the options of addprinc, and configures a relay with its keytab.
func (cl *cluster) kerberosFixture(t *testing.T, principal string, options ...string) (f *fixture.Fixture, keytab string) {
	t.Helper()
	cl.kdc.Admin(t, slices.Concat([]string{"addprinc", "-randkey"}, options, []string{principal})...)
	keytab = cl.kdc.Keytab(t, principal)
	return cl.fixture(t, "KERBEROS", cl.tlsEnv("KAFKA_SASL_MECHANISM=GSSAPI", keytabFile+"="+keytab, "KRB5_CONFIG="+cl.kdc.Config)), keytab
}

// The relay connects again after its tickets have expired, and after its key has changed: first in the
// KDC, and later in its file. The other commands use the same login.
func (cl *cluster) kerberosLogin(t *testing.T) {
	const principal, lifetime = "relay", 5 * time.Second
	f, keytab := cl.kerberosFixture(t, principal, "+requires_preauth", "-maxlife", "5 seconds", "-maxrenewlife", "0 seconds")
	r := start(t, f).Ready(t)
	f.DB.Exec(t, insertRow)
	f.Events(t, 1)

	time.Sleep(lifetime + time.Second) // every ticket so far expires
	cl.kerberos.Cut()
	f.DB.Exec(t, insertRow)
	f.Events(t, 2)

	renewed := cl.kdc.Keytab(t, principal, "-e", "aes256-cts-hmac-sha384-192:normal")
	cl.kerberos.Cut()
	f.DB.Exec(t, insertRow)
	await(t, r, "the keytab does not have the current key", `"wait":"5m0s"`)

	copyFile(t, renewed, keytab)
	f.Events(t, 3)
	f.Settled(t)
	r.Stop(t)
	f.Verify(t, f.Rows(t))

	fixture.Contains(t, f.Walrelay(t, 0, "audit", "--strict"), "3  on Kafka")
	sent := len(f.ReadAll(t))
	f.Walrelay(t, 0, "replay", "--all")
	if replayed := len(f.ReadAll(t)) - sent; replayed != 3 {
		t.Errorf("%d records were replayed, want 3", replayed)
	}
}

// doctor names the usual mistakes.
func (cl *cluster) kerberosMistakes(t *testing.T) {
	const principal = "mistaken"
	f, keytab := cl.kerberosFixture(t, principal)
	expect := func(status, want string, settings ...string) {
		t.Helper()
		findings := fixture.Doctor(t, append(f.Environ(), settings...))
		if !slices.ContainsFunc(findings, func(f fixture.Finding) bool { return f.Status == status && strings.Contains(fmt.Sprint(f), want) }) {
			t.Errorf("%v: no finding is %s with %q: %v", settings, status, want, findings)
		}
	}
	expect("ok", "GSSAPI, over TLS")
	expect("fail", "principals in the keytab "+keytab+": mistaken@"+harness.Realm, "KAFKA_SASL_USERNAME=other")
	expect("fail", "does not know the service broker/127.0.0.1: set KAFKA_SASL_KERBEROS_SERVICE_NAME", "KAFKA_SASL_KERBEROS_SERVICE_NAME=broker")

	stopped := harness.NewProxy(t) // it has no target
	expect("fail", "KDCs, from KRB5_CONFIG or DNS, are running", "KRB5_CONFIG="+harness.Krb5Config(t, stopped.Addr()))
	expectClockHint(t, f)

	cl.kdc.Admin(t, "modprinc", "+requires_preauth", principal) // the KDC then checks the clock itself
	expectClockHint(t, f)
	cl.kdc.Admin(t, "addprinc", "-randkey", "other/127.0.0.1")
	expect("fail", "the brokers' keytabs", "KAFKA_SASL_KERBEROS_SERVICE_NAME=other")
	cl.kdc.Admin(t, "delprinc", principal)
	expect("fail", "does not know the principal mistaken@"+harness.Realm)
}

// expectClockHint authenticates with synctest's clock, which starts in the year 2000, and checks the
// advice that doctor would print.
func expectClockHint(t *testing.T, f *fixture.Fixture) {
	t.Helper()
	cfg := f.Config(t).Kafka
	options, err := cfg.Connect(slog.New(slog.DiscardHandler))
	if err != nil {
		t.Fatal(err)
	}

	client, err := kgo.NewClient(append(options, kgo.SeedBrokers(cfg.Brokers...), kgo.DisableClientMetrics())...)
	if err != nil {
		t.Fatal(err)
	}
	defer client.Close()

	mechanism := client.OptValue(kgo.SASL).([]sasl.Mechanism)[0]
	synctest.Test(t, func(t *testing.T) {
		_, _, err := mechanism.Authenticate(t.Context(), cfg.Brokers[0])
		if hint, refused := cfg.Explain(err); !refused || !strings.Contains(hint, "the clocks of this machine and the KDC") {
			t.Errorf("got %v with the hint %q", err, hint)
		}
	})
}
