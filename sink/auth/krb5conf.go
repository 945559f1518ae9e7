package auth

import (
	"cmp"
	"errors"
	"fmt"
	"io/fs"
	"net"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"

	"github.com/jcmturner/gokrb5/v8/config"

	"walrelay/internal/plain"
)

// readKrb5Config reads the KDCs and the realms of hosts from a colon-separated list of krb5.conf files.
// The library's own parser does not follow includes, and fails on settings that the relay does not
// need, such as dns_canonicalize_hostname = fallback.
func readKrb5Config(paths, realm string) (*config.Config, error) {
	p := krb5Profile{kdcs: map[string][]string{}, domains: config.DomainRealm{}}
	for _, path := range filepath.SplitList(cmp.Or(paths, "/etc/krb5.conf")) {
		if _, err := os.Stat(path); paths == "" && errors.Is(err, fs.ErrNotExist) {
			continue // DNS may list the KDCs
		}
		if err := p.read(path); err != nil {
			return nil, fmt.Errorf("KRB5_CONFIG: %w", err)
		}
	}

	cfg := config.New()
	cfg.DomainRealm = p.domains
	cfg.LibDefaults.DefaultRealm = p.defaultRealm
	cfg.LibDefaults.UDPPreferenceLimit = 1 // only TCP, which every KDC must offer; blocked UDP would delay each request by 5 s
	cfg.LibDefaults.DNSLookupKDC = !slices.Contains([]string{"false", "no", "n", "off", "0"}, strings.ToLower(p.dnsLookup))

	for name, kdcs := range p.kdcs {
		cfg.Realms = append(cfg.Realms, config.Realm{Realm: name, KDC: kdcs})
	}

	if len(p.kdcs[realm]) == 0 && !cfg.LibDefaults.DNSLookupKDC {
		return nil, fmt.Errorf("KRB5_CONFIG lists no KDC for the realm %s: add a line kdc = HOST to that realm in [realms]", realm)
	}

	return cfg, nil
}

// hostRealm finds a host's realm as Java does: by its name, by each enclosing domain with or without
// the leading dot, and then by default_realm. It returns "" if none of them is configured.
func hostRealm(cfg *config.Config, host string) string {
	realm := cfg.DomainRealm[host]
	for realm == "" && strings.Contains(host, ".") {
		_, host, _ = strings.Cut(host, ".")
		realm = cmp.Or(cfg.DomainRealm["."+host], cfg.DomainRealm[host])
	}
	return cmp.Or(realm, cfg.LibDefaults.DefaultRealm)
}

// krb5Profile collects the relations that the relay uses. The first value of a relation counts.
type krb5Profile struct {
	kdcs         map[string][]string // host:port by realm
	domains      config.DomainRealm
	defaultRealm string
	dnsLookup    string
	files        []string // those that were read, in case they include each other
}

var (
	krb5Include = regexp.MustCompile(`^(include|includedir)\s+(.+)$`)
	// krb5Included matches the names that includedir reads.
	krb5Included = regexp.MustCompile(`^([\w-]+|[^.].*\.conf)$`)
	krb5Comment  = regexp.MustCompile(`(^|\s)[#;].*`)
)

func (p *krb5Profile) read(path string) error {
	if slices.Contains(p.files, path) {
		return nil
	}

	p.files = append(p.files, path)
	content, err := plain.ReadFile(path)
	if err != nil {
		if len(p.files) > 1 {
			return fmt.Errorf("%s: %w", path, err)
		}
		return err // the setting's own value is not printed
	}

	var scope []string // the section, and then the enclosing subsections
	for line := range strings.Lines(string(content)) {
		line = strings.TrimSpace(krb5Comment.ReplaceAllString(line, ""))
		name, value, _ := strings.Cut(line, "=")
		name = strings.TrimSpace(name)
		value = strings.Trim(value, " \t\"*")
		switch include := krb5Include.FindStringSubmatch(line); {
		case include != nil && include[1] == "include":
			err = p.read(include[2])
		case include != nil:
			err = p.readDirectory(include[2])
		case strings.HasPrefix(line, "["):
			scope = []string{strings.Trim(line, "[]*")}
		case value == "{":
			scope = append(scope, name)
		case strings.HasPrefix(line, "}") && len(scope) > 1:
			scope = scope[:len(scope)-1]
		case value != "":
			p.add(scope, name, value)
		}
		if err != nil {
			return err
		}
	}

	return nil
}

func (p *krb5Profile) readDirectory(dir string) error {
	entries, err := os.ReadDir(dir)
	if errors.Is(err, fs.ErrNotExist) {
		return nil // a host's krb5.conf is often mounted into a container without it
	}
	if err != nil {
		return err
	}

	for _, entry := range entries {
		if entry.IsDir() || !krb5Included.MatchString(entry.Name()) {
			continue
		}
		if err := p.read(filepath.Join(dir, entry.Name())); err != nil {
			return err
		}
	}

	return nil
}

func (p *krb5Profile) add(scope []string, name, value string) {
	switch {
	case len(scope) == 2 && scope[0] == "realms" && name == "kdc" && !strings.Contains(value, "://"): // not an HTTPS proxy
		if _, _, err := net.SplitHostPort(value); err != nil {
			value = net.JoinHostPort(strings.Trim(value, "[]"), "88")
		}
		p.kdcs[scope[1]] = append(p.kdcs[scope[1]], value)
	case len(scope) == 1 && scope[0] == "domain_realm":
		p.domains[strings.ToLower(name)] = cmp.Or(p.domains[strings.ToLower(name)], value)
	case len(scope) == 1 && scope[0] == "libdefaults" && name == "dns_lookup_kdc":
		p.dnsLookup = cmp.Or(p.dnsLookup, value)
	case len(scope) == 1 && scope[0] == "libdefaults" && name == "default_realm":
		p.defaultRealm = cmp.Or(p.defaultRealm, value)
	}
}
