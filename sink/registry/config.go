package registry

import (
	"cmp"
	"errors"
	"fmt"
	"net/http"
	"net/url"
	"regexp"
	"strings"
	"time"

	"walrelay/sink/auth"
)

// Config configures the schema registry. Without one, values are published unchanged.
type Config struct {
	URL   string `env:"ROUTER_SCHEMA_REGISTRY_URL" secret:"true" doc:"Schema registry, as https://user:password@registry:8081; separate failover addresses with commas. If set, JSON values are published in the Confluent wire format as JSON, Avro or Protobuf, according to the subject's schema."`
	Check bool   `env:"ROUTER_SCHEMA_CHECK" envDefault:"false" doc:"Validate values against their JSON schema, and dead-letter rows that do not match. Avro and Protobuf values are always validated."`

	Subject  string        `env:"ROUTER_SCHEMA_SUBJECT" envDefault:"{topic}-value" doc:"Subject that holds a value's schema: {topic}-value (TopicNameStrategy), {record} (RecordNameStrategy), {topic}-{record} (TopicRecordNameStrategy) or another template."`
	Record   string        `env:"ROUTER_SCHEMA_RECORD" doc:"Record name, such as com.shop.{event_type}; {aggregate_type} is also available. It selects the Protobuf message or the branch of a top-level Avro union. If the subject contains {record}, it defaults to {event_type}."`
	Version  string        `env:"ROUTER_SCHEMA_VERSION" doc:"Pinned schema version: a number for all subjects, or a list such as orders-value=3,users-value=1. Other subjects use their latest version."`
	Refresh  time.Duration `env:"ROUTER_SCHEMA_REFRESH" envDefault:"10s" doc:"Maximum age of a cached schema while the registry is available, at least 1s."`
	Token    auth.Secret   `env:"ROUTER_SCHEMA_REGISTRY_TOKEN" secret:"true" doc:"Bearer token for the schema registry. A token file is read again for each request."`
	Headers  string        `env:"ROUTER_SCHEMA_REGISTRY_HEADERS" secret:"true" doc:"Additional HTTP headers for the schema registry. Confluent Cloud's OAuth needs target-sr-cluster=lsrc-1,Confluent-Identity-Pool-Id=pool-2."`
	CAFile   string        `env:"ROUTER_SCHEMA_REGISTRY_CA_FILE" doc:"PEM file with the CAs that may sign the registry's certificate; the system's CAs if empty."`
	CertFile string        `env:"ROUTER_SCHEMA_REGISTRY_CERT_FILE" doc:"PEM file with the client certificate and its chain for the registry."`
	KeyFile  string        `env:"ROUTER_SCHEMA_REGISTRY_KEY_FILE" doc:"PEM file with the unencrypted private key of that client certificate."`
}

// Validate reports invalid settings. Its errors never contain credentials.
func (c Config) Validate() []error {
	var errs []error
	bad := func(format string, args ...any) { errs = append(errs, fmt.Errorf(format, args...)) }
	if c.URL == "" {
		for _, setting := range []struct {
			name string
			set  bool
		}{
			{"CHECK", c.Check}, {"REGISTRY_TOKEN", c.Token.IsSet()}, {"REGISTRY_CA_FILE", c.CAFile != ""},
			{"REGISTRY_CERT_FILE", c.CertFile != ""}, {"REGISTRY_KEY_FILE", c.KeyFile != ""},
			{"REGISTRY_HEADERS", c.Headers != ""}, {"RECORD", c.Record != ""}, {"VERSION", c.Version != ""},
		} {
			if setting.set {
				bad("ROUTER_SCHEMA_%s needs a schema registry: set ROUTER_SCHEMA_REGISTRY_URL", setting.name)
			}
		}
		return errs
	}

	addresses, err := c.addresses()
	if err != nil {
		return []error{err}
	}
	if addresses[0].User != nil && c.Token.IsSet() {
		bad("ROUTER_SCHEMA_REGISTRY_TOKEN conflicts with the credentials in ROUTER_SCHEMA_REGISTRY_URL: remove one of them")
	}
	if c.Token.ContainsAny(" \t\r\n") {
		bad("ROUTER_SCHEMA_REGISTRY_TOKEN contains whitespace: set the token alone, without the word Bearer")
	}

	headers, err := c.headers()
	if err != nil {
		errs = append(errs, err)
	}
	if headers.Get("Authorization") != "" && (addresses[0].User != nil || c.Token.IsSet()) {
		bad("ROUTER_SCHEMA_REGISTRY_HEADERS: Authorization conflicts with ROUTER_SCHEMA_REGISTRY_TOKEN or the credentials in the URL: remove one of them")
	}

	for _, u := range addresses {
		if u.Scheme == "http" && (c.CAFile != "" || c.CertFile != "") {
			bad("ROUTER_SCHEMA_REGISTRY_URL: certificate files are set, but %s does not use TLS: use https://", u.Host)
		}
	}

	errs = append(errs, c.validateSubjects()...)
	if c.MaxAge() < time.Second {
		bad("ROUTER_SCHEMA_REFRESH: %v is out of range: 1s or more", c.Refresh)
	}

	return append(errs, c.tls().Validate()...)
}

// CheckFormat rejects a ROUTER_FORMAT whose consumers cannot read values with a schema id.
func (c Config) CheckFormat(format string) error {
	if c.URL != "" && format == "cloudevents-json" {
		return errors.New("ROUTER_SCHEMA_REGISTRY_URL cannot be combined with ROUTER_FORMAT=cloudevents-json, " +
			"whose values must be plain JSON: set ROUTER_FORMAT=cloudevents, or unset the registry and run walrelay accept")
	}
	return nil
}

func (c Config) MaxAge() time.Duration { return cmp.Or(c.Refresh, 10*time.Second) }

func (c Config) tls() auth.TLSConfig {
	return auth.TLSConfig{Enabled: true, CAFile: c.CAFile, CertFile: c.CertFile, KeyFile: c.KeyFile}.WithPrefix("ROUTER_SCHEMA_REGISTRY")
}

// headerItem matches name=value, with the characters that HTTP allows in each.
var headerItem = regexp.MustCompile(`^\s*([\w!#$%&'*+.^|~-]+)\s*=\s*([!-~](?:[ -~]*[!-~])?)\s*$`)

// headers parses Headers. Its errors do not quote the text, which may hold credentials.
func (c Config) headers() (http.Header, error) {
	if c.Headers == "" {
		return nil, nil
	}

	headers := http.Header{}
	for i, item := range strings.Split(c.Headers, ",") {
		match := headerItem.FindStringSubmatch(item)
		if match == nil {
			return nil, fmt.Errorf("ROUTER_SCHEMA_REGISTRY_HEADERS: item %d is not a header: write name=value,name=value in printable ASCII", i+1)
		}
		if strings.EqualFold(match[1], "Host") { // package http would ignore it
			return nil, errors.New("ROUTER_SCHEMA_REGISTRY_HEADERS cannot set Host: put the host name in ROUTER_SCHEMA_REGISTRY_URL")
		}
		headers.Add(match[1], match[2])
	}

	return headers, nil
}

// nextAddress matches a comma between addresses, as opposed to one in a password.
var nextAddress = regexp.MustCompile(`(?i),\s*(https?://)`)

// addresses parses URL. An address without credentials uses the last ones in the list.
func (c Config) addresses() ([]*url.URL, error) {
	var all []*url.URL
	var shared *url.Userinfo
	for address := range strings.SplitSeq(nextAddress.ReplaceAllString(c.URL, "\x00$1"), "\x00") {
		scheme, rest, _ := strings.Cut(strings.TrimSpace(address), "://")
		// Credentials are split off first: url.Parse rejects the slashes of a base64 secret.
		at := strings.LastIndex(rest, "@")
		u, err := url.Parse(scheme + "://" + rest[at+1:])
		if err != nil || u.Scheme != "http" && u.Scheme != "https" || u.Host == "" || strings.Contains(rest[at+1:], ",") {
			return nil, errors.New("ROUTER_SCHEMA_REGISTRY_URL is not a valid address: use the form https://user:password@registry:8081")
		}
		if at >= 0 {
			user, password, _ := strings.Cut(rest[:at], ":")
			u.User = url.UserPassword(unescape(user), unescape(password))
			shared = u.User
		}
		all = append(all, u)
	}

	for _, u := range all {
		u.User = cmp.Or(u.User, shared)
	}

	return all, nil
}

// PublicURL returns URL without the credentials and parameters.
func (c Config) PublicURL() string {
	all, _ := c.addresses() // Validate reports the error
	var public []string
	for _, u := range all {
		public = append(public, u.Scheme+"://"+u.Host+strings.TrimRight(u.Path, "/"))
	}
	return strings.Join(public, ",")
}

// unescape decodes percent-encoding. Text that is not validly encoded is taken literally.
func unescape(text string) string {
	if decoded, err := url.PathUnescape(text); err == nil {
		return decoded
	}
	return text
}
