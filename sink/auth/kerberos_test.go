package auth

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/jcmturner/gokrb5/v8/iana/errorcode"
	"github.com/jcmturner/gokrb5/v8/iana/etypeID"
	"github.com/jcmturner/gokrb5/v8/keytab"
	"github.com/jcmturner/gokrb5/v8/krberror"
)

func writeIn(t *testing.T, dir, name, content string) string {
	t.Helper()
	path := filepath.Join(dir, name)
	if err := os.WriteFile(path, []byte(content), 0o600); err != nil {
		t.Fatal(err)
	}
	return path
}

func TestKeytab(t *testing.T) {
	all := keytab.New()
	dir := t.TempDir()
	now := time.Now()
	save := func(name, principal string, version uint8, keyType int32) (path, content string) {
		t.Helper()
		if err := all.AddEntry(principal, "SHOP.TEST", "hunter22", now, version, keyType); err != nil {
			t.Fatal(err)
		}
		encoded, err := all.Marshal()
		if err != nil {
			t.Fatal(err)
		}
		return writeIn(t, dir, name, string(encoded)), string(encoded)
	}

	weak, _ := save("weak", "relay/app", 1, etypeID.RC4_HMAC)
	save("old", "relay/app", 1, etypeID.AES256_CTS_HMAC_SHA1_96)
	one, content := save("one", "relay/app", 2, etypeID.AES128_CTS_HMAC_SHA1_96)
	two, _ := save("two", "other", 7, etypeID.AES256_CTS_HMAC_SHA1_96)
	const newest, damaged = "relay/app SHOP.TEST [17]", "is not a keytab, or is damaged"
	for _, c := range []struct{ path, principal, want string }{
		{one, "", newest},
		{two, "relay/app", newest},
		{two, "relay/app@SHOP.TEST", newest},
		{two, "", "other@SHOP.TEST, relay/app@SHOP.TEST"},
		{one, "relay/app@shop.test", "KAFKA_SASL_USERNAME must select one"},
		{weak, "", "has no AES key of relay/app@SHOP.TEST"},
		{filepath.Join(dir, "missing"), "", "KEYTAB_FILE: the file cannot be read"},
		{writeIn(t, dir, "base64", "BQIAAAA="), "", damaged},
		{writeIn(t, dir, "truncated", content[:len(content)-8]), "", damaged},
		{writeIn(t, dir, "negative", content[:8]+"\xff"+content[9:]), "", damaged},
	} {
		id, err := readKeytab(c.path, c.principal)
		got := fmt.Sprint(id.name, " ", id.realm, " ", id.keyTypes)
		if err != nil {
			got = err.Error()
		}
		if !strings.Contains(got, c.want) || strings.Contains(got, string(all.Entries[0].Key.KeyValue)) {
			t.Errorf("%s, %q: got %q, want %q", c.path, c.principal, got, c.want)
		}
	}
}

func TestKrb5Config(t *testing.T) {
	dir := t.TempDir()
	included := t.TempDir()
	writeIn(t, included, "shop.conf", "[realms]\nSHOP.TEST = {\n kdc = [::1]\n}\n")
	writeIn(t, included, "shop.conf.old", "[realms]\nSHOP.TEST = {\n kdc = old\n}\n")

	path := writeIn(t, dir, "krb5.conf", strings.ReplaceAll("\uFEFFincludedir "+included+`
includedir `+dir+`/missing
include `+dir+`/krb5.conf
[libdefaults]
	dns_canonicalize_hostname = fallback
	dns_lookup_kdc = false
[realms]
	SHOP.TEST = {
		auth_to_local_names = {
			kdc = nobody
		}
		# kdc = retired
		kdc = kdc-1 ; the nearest
		kdc=kdc-2:750
	}
[domain_realm]
	.Kafka.test = KAFKA.TEST
`, "\n", "\r\n"))

	cfg, err := readKrb5Config(path, "SHOP.TEST")
	if err != nil {
		t.Fatal(err)
	}
	if want := []string{"[::1]:88", "kdc-1:88", "kdc-2:750"}; len(cfg.Realms) != 1 || !slices.Equal(cfg.Realms[0].KDC, want) {
		t.Errorf("realms: %v, want the KDCs %v", cfg.Realms, want)
	}
	if realm := hostRealm(cfg, "a.kafka.test"); realm != "KAFKA.TEST" {
		t.Errorf("the broker is in the realm %q", realm)
	}

	for paths, want := range map[string]string{path: "lists no KDC for the realm OTHER.TEST", dir + "/missing": "KRB5_CONFIG: the file cannot be read"} {
		if _, err := readKrb5Config(paths, "OTHER.TEST"); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("got %v, want %q", err, want)
		}
	}
}

func TestLoginsAfterAFailure(t *testing.T) {
	for cause, want := range map[string]string{
		errorcode.Lookup(errorcode.KDC_ERR_PREAUTH_FAILED): "[0s 1m5s]",
		krberror.NetworkingError:                           "[0s 1s 1m2s 1m5s 1m6s]",
	} {
		synctest.Test(t, func(t *testing.T) {
			var history loginHistory
			var attempts []time.Duration
			began := time.Now()
			failure := errors.New(cause)
			for _, second := range []time.Duration{0, 1, 62, 65, 66} {
				time.Sleep(time.Until(began.Add(second * time.Second)))
				err := history.guard("keytab", func() error {
					attempts = append(attempts, time.Since(began))
					return failure
				})
				if !errors.Is(err, failure) {
					t.Errorf("%s: got %v", cause, err)
				}
			}

			if got := fmt.Sprint(attempts); got != want {
				t.Errorf("%s: logins after %s, want %s", cause, got, want)
			}
		})
	}
}

// Many connections to a distant KDC wait for the first login, but not for each other.
func TestLoginsDoNotQueue(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var history loginHistory
		var connections sync.WaitGroup
		began := time.Now()

		for range 10 {
			connections.Go(func() {
				loggedIn := false
				err := history.guard("keytab", func() error {
					time.Sleep(time.Second)
					loggedIn = true
					return nil
				})
				if err != nil || !loggedIn {
					t.Errorf("logged in: %t, %v", loggedIn, err)
				}
			})
		}

		connections.Wait()
		if took := time.Since(began); took != 2*time.Second {
			t.Errorf("the logins took %s, want 2s", took)
		}
	})
}

// KDCs that drop packets can take longer than the request that waits for the connection.
func TestTimeoutSuggestsTheKDC(t *testing.T) {
	cfg := Config{SASL: SASLConfig{Mechanism: mechanismKerberos}}
	if hint, refused := cfg.Explain(context.DeadlineExceeded); refused || !strings.Contains(hint, "KDC") {
		t.Errorf("the hint is %q; refused: %t", hint, refused)
	}
}
