package importer

import (
	"cmp"
	"regexp"
	"slices"
	"strings"

	"walrelay/internal/commalist"
)

// translateSecurity translates the producer's TLS and SASL options. If the protocol is unknown, as it is
// without the worker's file, both kinds may apply.
func (t *translation) translateSecurity(options *propertySet) {
	protocol := strings.ToUpper(t.connectionValue(options, "security.protocol", "KAFKA_TLS"))
	if !slices.Contains([]string{"", "PLAINTEXT", "SSL", "SASL_PLAINTEXT", "SASL_SSL"}, protocol) {
		options.refuse("security.protocol", "must be PLAINTEXT, SSL, SASL_PLAINTEXT or SASL_SSL")
	}
	if strings.HasSuffix(protocol, "SSL") {
		t.common["KAFKA_TLS"] = "true"
	}
	if protocol == "" || strings.HasSuffix(protocol, "SSL") {
		t.translateTLS(options)
	}
	if protocol == "" || strings.HasPrefix(protocol, "SASL") {
		t.translateSASL(options, protocol != "")
	}

	for _, prefix := range []string{"ssl.", "sasl."} {
		options.classifyRest(prefix, notNeeded, "has no effect with this security.protocol")
	}
}

func (t *translation) translateTLS(options *propertySet) {
	const identification = "ssl.endpoint.identification.algorithm"
	t.translateStore(options, "ssl.truststore.", "KAFKA_TLS_CA_FILE")
	t.translateStore(options, "ssl.keystore.", "KAFKA_TLS_CERT_FILE", "KAFKA_TLS_KEY_FILE")

	switch algorithm := t.connectionValue(options, identification, "KAFKA_TLS_VERIFY"); {
	case !options.has(identification) || options.byKey[identification].external || strings.EqualFold(algorithm, "https"):
	case algorithm != "":
		options.refuse(identification, "must be https, or empty to verify only the CA")
	default:
		t.common["KAFKA_TLS_VERIFY"] = "ca"
		if t.common["KAFKA_TLS_CA_FILE"] == "" {
			options.classify(identification, manual, "KAFKA_TLS_VERIFY=ca, which needs the brokers' CA in KAFKA_TLS_CA_FILE")
		}
	}

	for _, option := range []string{"ssl.enabled.protocols", "ssl.protocol"} {
		switch versions := commalist.Split(options.peek(option)); {
		case option == "ssl.enabled.protocols" && slices.Equal(versions, []string{"TLSv1.3"}):
			t.common["KAFKA_TLS_MIN_VERSION"] = "1.3"
			options.classify(option, translated, "KAFKA_TLS_MIN_VERSION")
		case len(versions) > 0 && !slices.ContainsFunc(versions, func(v string) bool { return v != "TLSv1" && v != "TLSv1.1" }):
			options.refuse(option, "walrelay needs TLS 1.2 or later: enable it on the brokers, and remove the property")
		default:
			options.classify(option, notNeeded, "walrelay uses TLS 1.2 or 1.3")
		}
	}

	options.classify("ssl.key.password", manual, "a secret, not printed: set KAFKA_TLS_KEY_FILE to the decrypted key")
	options.classify("ssl.engine.factory.class", manual, "runs Java code that can supply certificates: set KAFKA_TLS_*_FILE to PEM files")
	options.classify("ssl.cipher.suites", manual, "walrelay offers Go's default cipher suites: restrict them on the brokers")
	options.classifyRest("ssl.", notNeeded, "configures Java's TLS implementation")
}

// translateStore uses the file of a truststore or keystore if walrelay can read it as it is.
func (t *translation) translateStore(options *propertySet, prefix string, settings ...string) {
	names := strings.Join(settings, " and ")
	path := options.peek(prefix + "location")
	encrypted := prefix == "ssl.keystore." && options.has("ssl.key.password")
	if path == "" || options.peek(prefix+"type") != "PEM" || encrypted {
		options.classifyRest(prefix, manual, "not copied: export the store as unencrypted PEM, and set "+names)
		return
	}

	for _, setting := range settings {
		t.common[setting] = path
	}
	options.classifyRest(prefix, translated, names)
}

// translateSASL translates the mechanism. required means that the protocol is known to use SASL.
func (t *translation) translateSASL(options *propertySet, required bool) {
	mechanism := strings.ToUpper(t.connectionValue(options, "sasl.mechanism", "KAFKA_SASL_MECHANISM"))
	module, login := parseJAAS(options)
	// GSSAPI is the producer's default, but the mechanism may also come from a file that was not given.
	if !options.has("sasl.mechanism") && (module == "Krb5LoginModule" || options.has("sasl.kerberos.service.name")) {
		mechanism = "GSSAPI"
	}

	t.common["KAFKA_SASL_MECHANISM"] = mechanism
	credentials := "the credentials in KAFKA_SASL_*"
	switch mechanism {
	case "":
		if required {
			options.classify("security.protocol", manual, "uses SASL: set KAFKA_SASL_MECHANISM")
		}
	case "PLAIN", "SCRAM-SHA-256", "SCRAM-SHA-512":
		credentials = "KAFKA_SASL_USERNAME and KAFKA_SASL_PASSWORD"
		if strings.EqualFold(login["tokenauth"], "true") {
			options.refuse(jaasOption, "walrelay does not support delegation tokens: give it a user of its own, and remove the property")
		}
	case "OAUTHBEARER":
		credentials = "KAFKA_SASL_OAUTH_*, or KAFKA_SASL_MECHANISM=AWS_MSK_IAM for Amazon MSK"
	case "AWS_MSK_IAM":
		credentials = "the AWS SDK's variables, so that walrelay has the same identity"
	case "GSSAPI":
		credentials = keytabSetting
		t.translateKerberos(options, login)
	default:
		options.refuse("sasl.mechanism", "walrelay supports PLAIN, SCRAM, GSSAPI, OAUTHBEARER and AWS_MSK_IAM")
	}

	for _, option := range options.keys("sasl.") {
		if saslTuning.MatchString(option) {
			options.classify(option, notNeeded, "configures the Java client's login")
		}
	}
	options.classifyRest("sasl.", manual, "may be a secret, not printed: set "+credentials)
}

const (
	jaasOption    = "sasl.jaas.config"
	keytabSetting = "KAFKA_SASL_KERBEROS_KEYTAB_FILE"
)

var saslTuning = regexp.MustCompile(`^sasl\.(kerberos\.|login\.(refresh|retry|connect|read)\.)`)

// translateKerberos translates the options of Krb5LoginModule. None of those that it copies is a secret.
func (t *translation) translateKerberos(options *propertySet, login map[string]string) {
	const service = "KAFKA_SASL_KERBEROS_SERVICE_NAME"
	known := func(name string) string {
		if placeholder.MatchString(login[name]) {
			return ""
		}
		return login[name]
	}

	t.common[service] = cmp.Or(known("serviceName"), t.connectionValue(options, "sasl.kerberos.service.name", service))
	t.common["KAFKA_SASL_USERNAME"] = known("principal")
	if strings.EqualFold(login["useKeyTab"], "true") {
		t.common[keytabSetting] = strings.TrimPrefix(strings.TrimPrefix(known("keyTab"), "file:"), "FILE:")
	}

	switch {
	case t.common[keytabSetting] == "":
		options.classify(jaasOption, manual, "walrelay needs a keytab, and uses no ticket cache: set "+keytabSetting)
		t.result.note("Set %s to the keytab of the connector's principal.", keytabSetting)
	case known("principal") != login["principal"] || known("serviceName") != login["serviceName"]:
		options.classify(jaasOption, manual, "has a placeholder: check KAFKA_SASL_USERNAME and "+service)
	default:
		options.classify(jaasOption, translated, keytabSetting+" and KAFKA_SASL_USERNAME")
	}

	t.result.note("Give walrelay the worker's keytab and krb5.conf. Set KRB5_CONFIG unless that file is /etc/krb5.conf.")
}

var (
	jaasModule = regexp.MustCompile(`^(?:[\w$]+\.)*(\w+)\s`)
	jaasPair   = regexp.MustCompile(`(\w+)\s*=\s*(?:"((?:[^"\\]|\\.)*)"|'((?:[^'\\]|\\.)*)'|([^\s;]+))`)
	jaasEscape = regexp.MustCompile(`\\(.)`)
)

// parseJAAS returns the simple class name and the options of the login module. The values may be
// secrets or placeholders.
func parseJAAS(options *propertySet) (module string, values map[string]string) {
	if !options.has(jaasOption) {
		return "", nil
	}

	text := options.byKey[jaasOption].value
	values = make(map[string]string)
	if m := jaasModule.FindStringSubmatch(text); m != nil {
		module = m[1]
	}

	for _, m := range jaasPair.FindAllStringSubmatch(text, -1) {
		values[m[1]] = jaasEscape.ReplaceAllString(m[2]+m[3], "$1") + m[4]
	}

	return module, values
}
