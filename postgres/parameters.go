package postgres

import (
	"cmp"
	"crypto/tls"
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"os"
	"regexp"
	"slices"
	"strings"

	"github.com/jackc/pgx/v5/pgconn"
)

// Each parameter of libpq and JDBC is honoured, ignored or refused; see also unsupported. Any other is a setting for the server.

// ignoredParameters configure other drivers and their pools. PostgreSQL would reject them as
// unknown settings. None of them may ask for security. The relay takes the schema from OUTBOX_TABLE.
var ignoredParameters = []string{
	"schema", "connection_limit", "pool_timeout", "socket_timeout", "pgbouncer", "statement_cache_size", // Prisma
	"pool", "checkout_timeout", "idle_timeout", "reaping_frequency", "prepared_statements", "advisory_locks", "encoding", // Rails
	"prepared_statement_cache_size", "async_fallback", "max_overflow", "pool_recycle", "pool_pre_ping", // SQLAlchemy
	"pool_size", "pool_count", "timeout", "queue_target", "queue_interval", "idle_interval", // Ecto
	"uselibpqcompat", "query_timeout", // node-postgres
	"conn_max_age", "conn_health_checks", // Django
	"serverVersion", "charset", // Symfony
	"pool_max_conns", "pool_min_conns", "pool_min_idle_conns", "pool_max_conn_lifetime", "pool_max_conn_lifetime_jitter", // pgx
	"pool_max_conn_idle_time", "pool_health_check_period", "pool_ping_timeout",

	// libpq: the relay sets these itself, or needs none of them.
	"keepalives", "keepalives_idle", "keepalives_interval", "keepalives_count", "fallback_application_name", "replication",
	"gsslib", "gssdelegation", "sslcompression", "sslkeylogfile", "load_balance_hosts",

	// JDBC: statements, results and metadata.
	"adaptiveFetch", "adaptiveFetchMaximum", "adaptiveFetchMinimum", "allowEncodingChanges", "autosave", "binaryTransfer", "binaryTransferDisable",
	"binaryTransferEnable", "cleanupSavepoints", "convertBooleanToNumeric", "currentSchema", "databaseMetadataCacheFields", "databaseMetadataCacheFieldsMiB",
	"defaultRowFetchSize", "disableColumnSanitiser", "escapeSyntaxCallMode", "flushCacheOnDdl", "hideUnprivilegedObjects", "maxResultBuffer", "preferQueryMode",
	"preparedStatementCacheQueries", "preparedStatementCacheSizeMiB", "prepareThreshold", "quoteReturningIdentifiers", "readOnlyMode", "reWriteBatchedInserts",
	"reWriteBatchedInsertsSize", "stringtype", "unknownLength", "xmlFactoryFactory",
	// JDBC: sockets, timeouts and startup.
	"ApplicationName", "assumeMinServerVersion", "cancelSignalTimeout", "groupStartupParameters", "gssResponseTimeout", "hostRecheckSeconds", "loadBalanceHosts",
	"loginTimeout", "maxSendBufferSize", "protocolVersion", "queryTimeout", "receiveBufferSize", "sendBufferSize", "socketTimeout", "sslResponseTimeout",
	"tcpKeepAlive", "tcpNoDelay",
	// JDBC: logging and the Java runtime.
	"classLoaderStrategy", "connectExecutor", "connectExecutorArg", "loggerFile", "loggerLevel", "logServerErrorDetail", "logUnclosedConnections",
	"pemKeyAlgorithm", "socketFactoryArg", "sslfactoryarg",
	// JDBC: how to authenticate if the server asks for GSSAPI or SSPI, in which case the relay cannot connect.
	"gssUseDefaultCreds", "jaasApplicationName", "jaasLogin", "kerberosServerName", "sspiServiceClass", "useSpnego",

	// R2DBC: the driver, and its pool.
	"applicationName", "autodetectExtensions", "compatibilityMode", "errorResponseLogLevel", "fetchSize", "forceBinary", "hostRecheckTime", "lockWaitTimeout",
	"maxMessageSize", "noticeLogLevel", "preferAttachedBuffers", "statementTimeout",
	"acquireRetry", "backgroundEvictionInterval", "initialSize", "maxAcquireTime", "maxCreateConnectionTime", "maxIdleTime", "maxLifeTime", "maxSize",
	"maxValidationTime", "minIdle", "poolName", "registerJmx", "validationDepth", "validationQuery",
}

// libpqSpellings maps the parameters of JDBC, R2DBC and Ecto to the known ones that take the same values.
var libpqSpellings = map[string]string{
	"channelBinding": "channel_binding", "connectTimeout": "connect_timeout", "gssEncMode": "gssencmode", "requireAuth": "require_auth",
	"sslNegotiation": "sslnegotiation", "PGHOST": "host", "PGPORT": "port", "PGDBNAME": "dbname",
	"sslRootCert": "sslrootcert", "sslCert": "sslcert", "sslKey": "sslkey", "sslPassword": "sslpassword", "sslHostnameVerifier": "sslhostnameverifier",
	"socket_dir": "host",
}

// tlsVersions maps the values of libpq's ssl_min_protocol_version, in lower case, to those of crypto/tls.
var tlsVersions = map[string]uint16{"": 0, "tlsv1": tls.VersionTLS10, "tlsv1.1": tls.VersionTLS11, "tlsv1.2": tls.VersionTLS12, "tlsv1.3": tls.VersionTLS13}

// sslModes maps other drivers' ssl values to libpq's sslmode.
var sslModes = map[string]string{"true": "require", "1": "require", "no-verify": "require", "false": "disable", "0": "disable"}

// sslStrictness lists the values of sslmode from the weakest to the strictest, after the absent one.
var sslStrictness = []string{"", "disable", "allow", "prefer", "require", "verify-ca", "verify-full"}

// optionalTLS lists the values of sslmode that allow an unencrypted connection.
var optionalTLS = sslStrictness[:slices.Index(sslStrictness, "require")]

// tlsScheme matches the schemes that ask for TLS.
var tlsScheme = regexp.MustCompile(`^r2dbcs:|\+(?:ssl|tls)://`)

// serverTypes maps JDBC's targetServerType to libpq's target_session_attrs; see also preferPrimary.
var serverTypes = map[string]string{
	"any": "any", "preferPrimary": "any", "primary": "primary", "master": "primary",
	"secondary": "standby", "slave": "standby", "preferSecondary": "prefer-standby", "preferSlave": "prefer-standby",
}

// libpqParameters converts a URL query to libpq name=value pairs, dropping ignoredParameters. prefix is the URL's scheme, in lower case.
func libpqParameters(text, prefix string) ([]string, error) {
	jdbc := strings.HasPrefix(prefix, "jdbc:")
	r2dbc := strings.HasPrefix(prefix, "r2dbc")

	var pairs []string
	var ssl, sslmode, factory string
	for pair := range strings.SplitSeq(text, "&") {
		name, value, _ := strings.Cut(pair, "=")
		if pair == "" || slices.Contains(ignoredParameters, name) {
			continue
		}

		switch name {
		case "ssl":
			ssl = cmp.Or(strings.ToLower(value), "true")
			continue
		case "sslmode", "sslMode":
			sslmode = strings.ReplaceAll(strings.ToLower(value), "_", "-") // R2DBC writes VERIFY_FULL
			continue
		case "connectTimeout":
			if r2dbc { // an ISO 8601 duration; the relay has its own timeout
				continue
			}
		case "sslfactory": // JDBC
			factory = value
			continue
		case "options":
			if jdbc { // its driver decodes a plus sign as a space
				value = strings.ReplaceAll(value, "+", "%20")
			}
			if r2dbc && value != "" { // name=value;name=value
				value = "-c%20" + strings.NewReplacer(";", "%20-c%20", "%3B", "%20-c%20", "%20", "%5C%20").Replace(value)
			}
		case "targetServerType":
			name = "target_session_attrs"
			value = cmp.Or(serverTypes[value], serverTypes[strings.ToLower(value)])
			if value == "" {
				return nil, errors.New("DATABASE_URL cannot be read: targetServerType has an invalid value: use primary")
			}
		}

		pairs = append(pairs, cmp.Or(libpqSpellings[name], name)+"="+strings.ReplaceAll(value, "=", "%3D"))
	}

	mode := libpqSSLMode(ssl, sslmode, jdbc || r2dbc || strings.HasPrefix(prefix, "ecto"))
	if tlsScheme.MatchString(prefix) && slices.Contains(optionalTLS, mode) {
		mode = "verify-full"
	}

	switch factory {
	case "", "org.postgresql.ssl.LibPQFactory", "org.postgresql.ssl.jdbc4.LibPQFactory":
	case "org.postgresql.ssl.DefaultJavaSSLFactory": // verifies the certificate in every mode
		if slices.Contains([]string{"", "allow", "prefer", "require"}, mode) {
			mode = "verify-full"
		}
	case "org.postgresql.ssl.NonValidatingFactory": // reduces ssl=true to encryption
		if sslmode == "" && ssl == "true" {
			mode = "require"
		}
	default:
		return nil, errors.New("DATABASE_URL sets sslfactory, but " + noJava + "use sslmode=verify-full and sslrootcert")
	}

	if mode != "" {
		pairs = append(pairs, "sslmode="+mode)
	}

	return pairs, nil
}

// libpqSSLMode combines a URL's ssl and sslmode, either of which may be empty, so that the relay
// checks at least what the URL's own driver does. It passes an invalid value on, for pgx to reject.
// verifies selects the rules of JDBC, R2DBC and Ecto, for which ssl=true includes the verification of the server.
func libpqSSLMode(ssl, sslmode string, verifies bool) string {
	switch {
	case verifies && (sslmode != "" || ssl == "false"):
		ssl = ""
	case verifies && ssl == "true":
		ssl = "verify-full"
	}

	ssl = cmp.Or(sslModes[ssl], ssl)
	sslmode = cmp.Or(sslModes[sslmode], sslmode)

	a := slices.Index(sslStrictness, ssl)
	b := slices.Index(sslStrictness, sslmode)
	if a < 0 || b >= 0 && a > b {
		return ssl
	}

	return sslmode
}

// applyClientParameters takes the client's parameters out of the settings that pgx would send to
// the server. They can come from a URL, from keywords or from a service file.
func applyClientParameters(cfg *pgconn.Config) error {
	maps.DeleteFunc(cfg.RuntimeParams, func(name, _ string) bool { return slices.Contains(ignoredParameters, name) })
	if err := cmp.Or(refuseUnsupported(cfg), limitTLSVersions(cfg)); err != nil {
		return err
	}
	if hostaddr, source := takeParameter(cfg, "hostaddr", "PGHOSTADDR"); hostaddr != "" {
		return pinAddresses(cfg, strings.Split(hostaddr, ","), source)
	}
	return nil
}

// takeParameter removes a parameter that pgx does not know from the server's settings. If it is absent, the
// libpq variable applies, which may be "". source is DATABASE_URL or the variable's name, for an error message.
func takeParameter(cfg *pgconn.Config, name, variable string) (value, source string) {
	value, given := cfg.RuntimeParams[name]
	if !given {
		return os.Getenv(variable), variable
	}
	delete(cfg.RuntimeParams, name)
	return value, "DATABASE_URL"
}

// limitTLSVersions implements libpq's ssl_min_protocol_version and ssl_max_protocol_version.
func limitTLSVersions(cfg *pgconn.Config) error {
	take := func(name, variable string) (uint16, error) {
		value, source := takeParameter(cfg, name, variable)
		version, ok := tlsVersions[strings.ToLower(value)]
		if !ok {
			return 0, fmt.Errorf("%s has an invalid value for %s: use TLSv1.2 or TLSv1.3", source, name)
		}
		return version, nil
	}

	lowest, minErr := take("ssl_min_protocol_version", "PGSSLMINPROTOCOLVERSION")
	highest, maxErr := take("ssl_max_protocol_version", "PGSSLMAXPROTOCOLVERSION")
	if err := cmp.Or(minErr, maxErr); err != nil {
		return err
	}
	if highest != 0 && highest < cmp.Or(lowest, tls.VersionTLS12) {
		return errors.New("ssl_max_protocol_version (or PGSSLMAXPROTOCOLVERSION) is below ssl_min_protocol_version, whose default is TLSv1.2: raise it")
	}

	for _, c := range tlsConfigs(cfg) {
		c.MinVersion = lowest
		c.MaxVersion = highest
	}

	return nil
}

// parameterError identifies the parameter that pgx rejects in a well-formed URL. The error omits
// the value, which could be a misplaced password, but includes the cause of a file error.
func parameterError(pairs []string) error {
	if err := checkVariables("host=localhost"); err != nil {
		return err
	}

	for _, pair := range pairs {
		name, _, _ := strings.Cut(pair, "=")
		_, err := parseConfig("postgres://localhost/?" + pair)
		if err == nil || asFileError(err) != nil { // sslcert is invalid without sslkey
			continue
		}

		if file, ok := errors.AsType[*fs.PathError](err); ok {
			return fmt.Errorf("DATABASE_URL cannot be read: %s: %w", name, file.Err)
		}
		return fmt.Errorf("DATABASE_URL cannot be read: %s has an invalid value", name)
	}

	return errors.New("DATABASE_URL cannot be read: the port is not between 1 and 65535, or a %XX escape is invalid")
}
