package auth

import (
	"cmp"
	"context"
	"fmt"
	"regexp"
	"slices"
	"strconv"

	"github.com/jcmturner/gokrb5/v8/client"
	"github.com/jcmturner/gokrb5/v8/config"
	"github.com/jcmturner/gokrb5/v8/iana/errorcode"
	"github.com/twmb/franz-go/pkg/sasl"
	"github.com/twmb/franz-go/pkg/sasl/kerberos"
)

// krb5Client performs one authentication. It makes gokrb5 choose KDCs, key versions and realms as
// Kafka's Java client does, by changing the library's configuration before each step.
type krb5Client struct {
	id      kerberosIdentity
	profile *config.Config // as read from the files; client has a copy
	client  *client.Client
}

// newClient reads the files, and does not contact the KDC.
func (c KerberosConfig) newClient(principal string) (*krb5Client, error) {
	id, err := readKeytab(c.KeytabFile, principal)
	if err != nil {
		return nil, err
	}

	profile, err := readKrb5Config(c.ConfigFile, id.realm)
	if err != nil {
		return nil, err
	}

	cfg := *profile
	cfg.Realms = slices.Clone(profile.Realms)

	// The KDC encrypts its reply with the first type that the principal has, and may need another for the session key.
	others := slices.DeleteFunc(slices.Clone(aesTypes), func(keyType int32) bool { return slices.Contains(id.keyTypes, keyType) })
	cfg.LibDefaults.DefaultTktEnctypeIDs = slices.Concat(id.keyTypes, others)
	cfg.LibDefaults.DefaultTGSEnctypeIDs = aesTypes

	// Active Directory does not answer the library's negotiation of FAST as it expects.
	return &krb5Client{id: id, profile: profile, client: client.NewWithKeytab(id.name, id.realm, id.keys, &cfg, client.DisablePAFXFAST(true))}, nil
}

func (c *krb5Client) principal() string { return c.id.name + "@" + c.id.realm }

// missingKeyVersion matches the library's error if the KDC's reply names a key version that the keytab lacks.
var missingKeyVersion = regexp.MustCompile(`matching key not found in keytab.* kvno: (-?[1-9]\d*) `)

// login obtains a ticket-granting ticket. A keytab that was created from a password often has the right
// key under the wrong version, so only the decryption of the reply decides whether the key is current.
func (c *krb5Client) login() error {
	return c.withKDC(c.id.realm, func() error {
		err := c.client.Login()
		if err == nil {
			return nil
		}

		match := missingKeyVersion.FindStringSubmatch(err.Error())
		if match == nil {
			return err
		}

		version, _ := strconv.ParseInt(match[1], 10, 64) // the library has formatted an int
		for i := range c.id.keys.Entries {
			c.id.keys.Entries[i].KVNO = uint32(version)
		}
		return c.client.Login()
	})
}

// authenticate obtains a ticket for a broker after login, and returns the first message of GSSAPI.
//
// If the broker is unknown in its configured realm, the client's own realm is tried too, because a
// machine's default_realm may be unrelated to Kafka.
func (c *krb5Client) authenticate(ctx context.Context, service, host string) (session sasl.Session, message []byte, err error) {
	for _, realm := range slices.Compact([]string{cmp.Or(hostRealm(c.profile, host), c.id.realm), c.id.realm}) {
		c.client.Config.DomainRealm = config.DomainRealm{host: realm}
		err = c.withKDC(realm, func() (err error) {
			session, message, err = kerberos.Auth{Client: c.client, Service: service}.AsMechanism().Authenticate(ctx, host)
			return err
		})
		if !mentions(err, errorcode.Lookup(errorcode.KDC_ERR_S_PRINCIPAL_UNKNOWN)) {
			break
		}
	}
	return session, message, err
}

// withKDC runs step with each KDC of a realm until one answers, which later steps then also use. The
// library sees one KDC at a time, because it would shuffle a list for each request.
func (c *krb5Client) withKDC(realm string, step func() error) error {
	i := slices.IndexFunc(c.profile.Realms, func(r config.Realm) bool { return r.Realm == realm })
	if i < 0 {
		return step() // the library looks in DNS, and follows the priorities there
	}

	var failures error
	for _, kdc := range kerberosLogins.order(c.profile.Realms[i].KDC) {
		c.client.Config.Realms[i].KDC = []string{kdc}
		err := step()
		unavailable := isKDCUnavailable(err)
		kerberosLogins.setUnavailable(kdc, unavailable)

		if !unavailable {
			return err
		}
		if failures != nil {
			err = fmt.Errorf("%w; %w", failures, err)
		}
		failures = err
	}

	return failures
}
