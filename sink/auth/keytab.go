package auth

import (
	"crypto/sha256"
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/jcmturner/gokrb5/v8/iana/etypeID"
	"github.com/jcmturner/gokrb5/v8/keytab"

	"walrelay/internal/plain"
)

// aesTypes lists the encryption types in order of preference. The others are deprecated (RFC 8429),
// and franz-go lacks their format of GSSAPI tokens.
var aesTypes = []int32{
	etypeID.AES256_CTS_HMAC_SHA1_96, etypeID.AES128_CTS_HMAC_SHA1_96, etypeID.AES256_CTS_HMAC_SHA384_192, etypeID.AES128_CTS_HMAC_SHA256_128,
}

// kerberosIdentity is a principal and its newest keys.
type kerberosIdentity struct {
	name, realm string
	keys        *keytab.Keytab
	keyTypes    []int32
	checksum    [sha256.Size]byte // of the whole keytab
}

// readKeytab selects a principal of a keytab. wanted may omit the realm, or be empty if there is only one.
func readKeytab(path, wanted string) (id kerberosIdentity, err error) {
	content, err := plain.ReadFile(path)
	if err != nil {
		return id, fmt.Errorf("%s: %w", keytabSetting, err)
	}

	all := parseKeytab(content)
	if all == nil || len(all.Entries) == 0 {
		return id, fmt.Errorf("%s: %s is not a keytab, or is damaged: copy the binary file that kadmin, ktutil or ktpass wrote", keytabSetting, path)
	}

	newest := make(map[string]uint32) // key version by principal
	for _, e := range all.Entries {
		newest[e.Principal.String()] = max(newest[e.Principal.String()], e.KVNO)
	}

	principals := slices.Sorted(maps.Keys(newest))
	matches := slices.DeleteFunc(slices.Clone(principals), func(p string) bool { return wanted != "" && p != wanted && !strings.HasPrefix(p, wanted+"@") })
	if len(matches) != 1 {
		return id, fmt.Errorf("KAFKA_SASL_USERNAME must select one of the principals in the keytab %s: %s", path, strings.Join(principals, ", "))
	}

	// The library would choose among key versions by their timestamps, which can be equal.
	id.keys = keytab.New()
	id.checksum = sha256.Sum256(content)

	for _, keyType := range aesTypes {
		for _, e := range all.Entries {
			if e.Principal.String() == matches[0] && e.KVNO == newest[matches[0]] && e.Key.KeyType == keyType {
				id.name = strings.Join(e.Principal.Components, "/")
				id.realm = e.Principal.Realm
				id.keys.Entries = append(id.keys.Entries, e)
				id.keyTypes = append(id.keyTypes, keyType)
			}
		}
	}

	if len(id.keyTypes) == 0 {
		return id, fmt.Errorf("%s: %s has no AES key of %s: export one, such as aes256-cts-hmac-sha1-96", keytabSetting, path, matches[0])
	}

	return id, nil
}

// parseKeytab returns nil for invalid content. The library's error is dropped because it can quote the
// keys, and a negative length in a damaged file makes the library panic.
func parseKeytab(content []byte) (parsed *keytab.Keytab) {
	defer func() { _ = recover() }()
	all := keytab.New()
	if all.Unmarshal(content) != nil {
		return nil
	}
	return all
}
