package auth

import (
	"bytes"
	"encoding/binary"
	"fmt"
	"io"
	"log/slog"
	"net"
	"os"
	"strings"
	"sync"
	"sync/atomic"
	"testing"

	"github.com/jcmturner/gokrb5/v8/messages"

	"walrelay/test/harness"
)

// TestKDC obtains tickets from MIT Kerberos. It needs no broker, because the first message of GSSAPI has the ticket.
func TestKDC(t *testing.T) {
	if testing.Short() {
		t.Skip("starts a KDC")
	}

	kdc := harness.NewKDC(t)
	if kdc == nil {
		return
	}

	kdc.Admin(t, "addprinc", "-randkey", "kafka/a.kafka.test")
	t.Run("outdated keytab", func(t *testing.T) { testOutdatedKeytab(t, kdc) })
	t.Run("order", func(t *testing.T) { testKDCOrder(t, kdc) })
	t.Run("key version", func(t *testing.T) { testKeyVersion(t, kdc) })
	t.Run("trusted realm", func(t *testing.T) { testTrustedRealm(t, kdc) })
}

// However many producers connect at once, an outdated keytab causes one failed login. A second would lock the principal.
func testOutdatedKeytab(t *testing.T, kdc *harness.KDC) {
	kdc.Admin(t, "addpol", "-maxfailure", "2", "strict")
	cfg := KerberosConfig{KeytabFile: newPrincipal(t, kdc, "rotated", "-policy", "strict"), ConfigFile: kdc.Config}
	expectTicket(t, cfg, harness.Realm)

	renewed := kdc.Keytab(t, "rotated")
	var producers sync.WaitGroup
	for range 8 {
		producers.Go(func() {
			expectRefusal(t, cfg, "the keytab does not have the current key")
			expectRefusal(t, cfg, "the keytab does not have the current key")
		})
	}

	producers.Wait()
	if err := os.Rename(renewed, cfg.KeytabFile); err != nil {
		t.Fatal(err)
	}
	for range 8 {
		producers.Go(func() { expectTicket(t, cfg, harness.Realm) })
	}
	producers.Wait()
}

func testKDCOrder(t *testing.T, kdc *harness.KDC) {
	first := newKDCProxy(t, kdc, 0)
	second := newKDCProxy(t, kdc, 0)
	later := newKDCProxy(t, kdc, 0)
	cfg := KerberosConfig{KeytabFile: newPrincipal(t, kdc, "ordered")}
	cfg.ConfigFile = writeIn(t, t.TempDir(), "krb5.conf", realmSection(harness.Realm, first.addr, second.addr, later.addr, later.addr))

	expectRequests := func(want string) {
		t.Helper()
		if got := fmt.Sprint(first.requests.Swap(0), second.requests.Swap(0), later.requests.Swap(0)); got != want {
			t.Errorf("requests by KDC: %s, want %s", got, want)
		}
	}
	expectTicket(t, cfg, harness.Realm) // two requests for the login, and one for the ticket
	expectTicket(t, cfg, harness.Realm)
	expectRequests("6 0 0")

	first.down.Store(true)
	expectTicket(t, cfg, harness.Realm)
	expectTicket(t, cfg, harness.Realm)
	expectRequests("1 6 0")

	second.down.Store(true)
	later.down.Store(true)
	if _, err := ticketRealm(t, cfg); err == nil || IsFailure(err) || !strings.Contains(err.Error(), first.addr) {
		t.Errorf("without a KDC: %v", err)
	}
	expectRequests("1 1 2")

	first.down.Store(false)
	expectTicket(t, cfg, harness.Realm)
	expectRequests("3 0 0")
}

func testKeyVersion(t *testing.T, kdc *harness.KDC) {
	cfg := KerberosConfig{KeytabFile: newPrincipal(t, kdc, "versioned"), ConfigFile: harness.Krb5Config(t, newKDCProxy(t, kdc, 300).addr)}
	expectTicket(t, cfg, harness.Realm)
	// Without preauthentication, only the decryption of the reply shows that the key is wrong.
	kdc.Admin(t, "modprinc", "-requires_preauth", "versioned")
	kdc.Keytab(t, "versioned")
	expectRefusal(t, cfg, "the keytab does not have the current key")
}

func testTrustedRealm(t *testing.T, brokers *harness.KDC) {
	const realm = "USERS.TEST"
	users := harness.NewKDCFor(t, realm)
	for _, kdc := range []*harness.KDC{brokers, users} {
		kdc.Admin(t, "addprinc", "-pw", "shared", "krbtgt/"+harness.Realm+"@"+realm)
	}

	stopped := newKDCProxy(t, brokers, 0)
	later := newKDCProxy(t, brokers, 0)
	stopped.down.Store(true)
	realms := realmSection(realm, users.Addr) + realmSection(harness.Realm, stopped.addr, brokers.Addr, later.addr)
	keytab := newPrincipal(t, users, "relay")
	with := func(settings string) KerberosConfig {
		return KerberosConfig{KeytabFile: keytab, ConfigFile: writeIn(t, t.TempDir(), "krb5.conf", realms+settings)}
	}

	const byDefault, byDomain = "[libdefaults]\ndefault_realm = ", "\n[domain_realm]\n"
	expectRefusal(t, with(""), "does not know the service kafka/a.kafka.test")
	expectTicket(t, with(byDefault+harness.Realm), harness.Realm)

	users.Admin(t, "addprinc", "-randkey", "kafka/a.kafka.test")
	for _, c := range []struct{ settings, want string }{
		{"", realm},
		{byDefault + harness.Realm, harness.Realm},
		{byDefault + "UNRELATED.TEST", realm},
		{byDefault + realm + byDomain + "a.kafka.test = " + harness.Realm, harness.Realm},
		{byDefault + realm + byDomain + ".kafka.test = " + harness.Realm + "\nkafka.test = " + realm, harness.Realm},
		{byDefault + realm + byDomain + "kafka.test = " + harness.Realm + "\n.test = " + realm, harness.Realm},
		{byDefault + realm + byDomain + "afka.test = " + harness.Realm, realm},
	} {
		if got, err := ticketRealm(t, with(c.settings)); got != c.want {
			t.Errorf("%q: got a ticket of %q, want %s: %v", c.settings, got, c.want, err)
		}
	}

	if n := later.requests.Load(); n != 0 {
		t.Errorf("the last KDC of the brokers' realm got %d requests", n)
	}
}

// newPrincipal creates a principal with the options of addprinc, and returns its keytab.
func newPrincipal(t *testing.T, kdc *harness.KDC, name string, options ...string) string {
	t.Helper()
	kdc.Admin(t, append(append([]string{"addprinc", "-randkey", "+requires_preauth"}, options...), name)...)
	return kdc.Keytab(t, name)
}

func realmSection(realm string, kdcs ...string) string {
	return "[libdefaults]\ndns_lookup_kdc = false\n[realms]\n" + realm + " = {\nkdc = " + strings.Join(kdcs, "\nkdc = ") + "\n}\n"
}

// ticketRealm starts to authenticate as a new producer would, and returns the realm of the ticket for the broker.
func ticketRealm(t *testing.T, cfg KerberosConfig) (string, error) {
	mechanism, err := SASLConfig{Mechanism: mechanismKerberos, Kerberos: cfg}.mechanism(slog.New(slog.DiscardHandler))
	if err != nil {
		return "", err
	}

	_, message, err := mechanism.Authenticate(t.Context(), "a.kafka.test:9092")
	if err != nil {
		return "", err
	}
	_, message, _ = bytes.Cut(message, []byte{1, 2, 2, 1, 0}) // the end of the mechanism's OID, and the token's id (RFC 4121, section 4.1)
	var request messages.APReq
	err = request.Unmarshal(message)
	return request.Ticket.Realm, err
}

func expectTicket(t *testing.T, cfg KerberosConfig, realm string) {
	t.Helper()
	if got, err := ticketRealm(t, cfg); got != realm {
		t.Errorf("got a ticket of %q, want %s: %v", got, realm, err)
	}
}

func expectRefusal(t *testing.T, cfg KerberosConfig, want string) {
	t.Helper()
	_, err := ticketRealm(t, cfg)
	if hint := new(Config).AuthHint(err); !IsFailure(err) || !strings.Contains(hint, want) {
		t.Errorf("got %v with the hint %q, want %q", err, hint, want)
	}
}

// kdcProxy counts the requests to a KDC.
type kdcProxy struct {
	addr     string
	requests atomic.Int32
	down     atomic.Bool // connections are closed without a reply
}

// newKDCProxy adds keyVersion to the replies to logins, unless it is 0. Active Directory sends that field, and MIT Kerberos omits it.
func newKDCProxy(t *testing.T, kdc *harness.KDC, keyVersion int) *kdcProxy {
	t.Helper()
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}

	p := &kdcProxy{addr: listener.Addr().String()}
	var serving sync.WaitGroup
	t.Cleanup(func() { listener.Close(); serving.Wait() })

	serving.Go(func() {
		for {
			conn, err := listener.Accept()
			if err != nil {
				return
			}

			p.requests.Add(1)
			if !p.down.Load() {
				if err := forwardToKDC(conn, kdc.Addr, keyVersion); err != nil {
					t.Error(err)
				}
			}
			conn.Close()
		}
	})
	return p
}

func forwardToKDC(client net.Conn, addr string, keyVersion int) error {
	server, err := net.Dial("tcp", addr)
	if err != nil {
		return err
	}
	defer server.Close()

	for _, way := range [][2]net.Conn{{client, server}, {server, client}} {
		var size uint32
		if err := binary.Read(way[0], binary.BigEndian, &size); err != nil {
			return err
		}

		message := make([]byte, size)
		if _, err := io.ReadFull(way[0], message); err != nil {
			return err
		}
		if reply := new(messages.ASRep); keyVersion != 0 && reply.Unmarshal(message) == nil {
			reply.EncPart.KVNO = keyVersion
			if message, err = reply.Marshal(); err != nil {
				return err
			}
		}
		if _, err := way[1].Write(append(binary.BigEndian.AppendUint32(nil, uint32(len(message))), message...)); err != nil {
			return err
		}
	}
	return nil
}
