package postgres

import (
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/jackc/pgx/v5"
)

// sslModeOf returns the sslmode in effect. It parses again, because verifyServers hides the mode in a callback.
func sslModeOf(cfg *pgx.ConnConfig) string {
	cfg, err := parseConfig(cfg.ConnString())
	if err != nil {
		return err.Error()
	}

	switch tls := cfg.TLSConfig; {
	case tls == nil:
		return "disable"
	case len(cfg.Fallbacks) > 0:
		return "prefer"
	case !tls.InsecureSkipVerify:
		return "verify-full"
	case tls.VerifyPeerCertificate != nil:
		return "verify-ca"
	}
	return "require"
}

func TestReusedURLNeverWeakensTLS(t *testing.T) {
	t.Setenv("PGSSLMODE", "")
	t.Setenv("PGSSLROOTCERT", "")
	for url, want := range map[string]string{
		"jdbc:postgresql://h/shop?ssl=true":                     "verify-full",
		"JDBC:postgresql://h/shop?ssl=TRUE":                     "verify-full",
		"jdbc:postgresql://h/shop?ssl=":                         "verify-full",
		"jdbc:postgresql://h/shop?ssl=false":                    "prefer",
		"jdbc:postgresql://h/shop?sslmode=verify-full&ssl=true": "verify-full",
		"jdbc:postgresql://h/shop?sslmode=verify-ca&ssl=false":  "verify-ca",
		"jdbc:postgresql://h/shop?sslmode=require&ssl=true":     "require",
		"jdbc:postgresql://h/shop?ssl=true&sslmode=require":     "require",
		"postgres://h/shop?ssl=true":                            "require",
		"postgres://h/shop?ssl=false":                           "disable",
		"postgres://h/shop?sslmode=no-verify":                   "require",
		"postgres://h/shop?sslmode=verify-full&ssl=true":        "verify-full",
		"postgres://h/shop?sslmode=require&ssl=false":           "require",
		"postgres://h/shop?sslmode=disable&ssl=true":            "require",
		"postgresql+asyncpg://h/shop?ssl=verify-ca":             "verify-ca",

		"ecto://h/shop?ssl=true":                                "verify-full",
		"ecto://h/shop?ssl=true&sslmode=require":                "require",
		"postgresql+ssl://h/shop":                               "verify-full",
		"postgres://h/shop?uselibpqcompat=true&sslmode=require": "require",
		"r2dbc:postgresql://h/shop":                             "prefer",
		"r2dbc:postgresql://h/shop?ssl=true":                    "verify-full",
		"r2dbc:postgresql://h/shop?sslMode=VERIFY_FULL":         "verify-full",
		"r2dbc:postgresql://h/shop?sslMode=verify-ca":           "verify-ca",
		"r2dbcs:postgresql://h/shop":                            "verify-full",
		"r2dbcs:pool:postgres://h/shop?sslMode=disable":         "verify-full",
		"r2dbcs:postgresql://h/shop?ssl=false":                  "verify-full",
		"r2dbcs:postgresql://h/shop?sslMode=require":            "require",

		"jdbc:postgresql://h/shop?sslfactory=org.postgresql.ssl.LibPQFactory&ssl=true":                    "verify-full",
		"jdbc:postgresql://h/shop?sslfactory=org.postgresql.ssl.DefaultJavaSSLFactory":                    "verify-full",
		"jdbc:postgresql://h/shop?sslfactory=org.postgresql.ssl.DefaultJavaSSLFactory&sslmode=require":    "verify-full",
		"jdbc:postgresql://h/shop?sslfactory=org.postgresql.ssl.DefaultJavaSSLFactory&sslmode=verify-ca":  "verify-ca",
		"jdbc:postgresql://h/shop?sslfactory=org.postgresql.ssl.DefaultJavaSSLFactory&sslmode=disable":    "disable",
		"jdbc:postgresql://h/shop?sslfactory=org.postgresql.ssl.NonValidatingFactory&ssl=true":            "require",
		"jdbc:postgresql://h/shop?sslfactory=org.postgresql.ssl.NonValidatingFactory&sslmode=verify-full": "verify-full",
	} {
		for range 2 { // the relay parses the normalised form again
			cfg, err := ParseURL(url)
			if err != nil {
				t.Fatalf("%s: %v", url, err)
			}
			if got := sslModeOf(cfg); got != want || len(cfg.RuntimeParams) > 0 {
				t.Errorf("%s: sslmode is %s, want %s; settings: %v", url, got, want, cfg.RuntimeParams)
			}
			url = cfg.ConnString()
		}
	}
}

func TestHostaddrReplacesTheLookup(t *testing.T) {
	for _, url := range []string{
		"host=a,b,127.0.0.3 hostaddr=127.0.0.1,::1, sslmode=verify-full",
		"postgres://a,b,127.0.0.3/shop?hostaddr=127.0.0.1,::1,&sslmode=verify-full",
	} {
		cfg, err := ParseURL(url)
		if err != nil {
			t.Fatalf("%s: %v", url, err)
		}
		if cfg.TLSConfig.ServerName != "a" || len(cfg.RuntimeParams) > 0 {
			t.Errorf("%s: the certificate must name %s; settings: %v", url, cfg.TLSConfig.ServerName, cfg.RuntimeParams)
		}

		for host, want := range map[string]string{"a": "127.0.0.1", "b": "::1", "127.0.0.3": "127.0.0.3"} {
			if got, err := cfg.LookupFunc(t.Context(), host); err != nil || !slices.Equal(got, []string{want}) {
				t.Errorf("%s: %s has the addresses %v, want %s: %v", url, host, got, want, err)
			}
		}
	}
}

func TestRefusedParameters(t *testing.T) {
	for url, want := range map[string]string{
		"Host=h;Port=1;Database=shop;Username=u;Password=SECRET": ".NET",
		"host=h;port=1;database=shop;username=u;password=SECRET": ".NET",
		"Server=h; Database=shop; Pwd=SECRET;":                   ".NET",
		"User ID=u;Password=SECRET;Host=h":                       ".NET",
		"password='SECRET;x';host=h":                             ".NET",
		"Host=h;Pooling=true":                                    ".NET",
		"host=h password=SECRET gssencmode=require":              "gssencmode",
		"postgres://u:SECRET@h/shop?gssencmode=require":          "gssencmode",
		"postgres://h/shop?sslmode=require&ssl=SECRET":           "sslmode has an invalid value",
		"host=h hostaddr=SECRET":                                 "hostaddr",
		"host=a,b hostaddr=127.0.0.1":                            "hostaddr",
		"host=a,a port=1,2 hostaddr=127.0.0.1,127.0.0.2":         "hostaddr",
		"host=/run/pg hostaddr=127.0.0.1":                        "hostaddr",
		"jdbc:postgresql://h/shop?gssEncMode=require":            "gssencmode",
		"jdbc:postgresql://h/shop?sslfactory=SECRET":             "sslfactory",
		"jdbc:postgresql://h/shop?socketFactory=SECRET":          "socketFactory",
		"jdbc:postgresql://h/shop?readOnly=true":                 "readOnly",
		"host=h sslmode=verify-full sslcrl=SECRET":               "sslcrl",
		"host=h oauth_client_secret=SECRET":                      "oauth_client_secret",
		"host=h ssl_max_protocol_version=TLSv1.1":                "ssl_max_protocol_version",
	} {
		if _, err := ParseURL(url); err == nil || !strings.Contains(err.Error(), want) || strings.Contains(err.Error(), "SECRET") {
			t.Errorf("%s: %v, want an error about %s", url, err, want)
		}
	}
}

// The parameters of libpq 19 (PQconndefaults) and of pgjdbc in July 2026 (PGProperty).
const (
	libpqNames = `service user password passfile channel_binding connect_timeout dbname host hostaddr port client_encoding options application_name
		fallback_application_name keepalives keepalives_idle keepalives_interval keepalives_count tcp_user_timeout sslmode sslnegotiation
		sslcompression sslcert sslkey sslcertmode sslpassword sslrootcert sslcrl sslcrldir sslsni requirepeer require_auth min_protocol_version
		max_protocol_version ssl_min_protocol_version ssl_max_protocol_version gssencmode krbsrvname gsslib gssdelegation replication
		target_session_attrs load_balance_hosts scram_client_key scram_server_key oauth_issuer oauth_client_id oauth_client_secret oauth_scope
		oauth_ca_file sslkeylogfile`
	jdbcNames = `adaptiveFetch adaptiveFetchMaximum adaptiveFetchMinimum allowEncodingChanges ApplicationName assumeMinServerVersion
		authenticationPluginClassName autosave binaryTransfer binaryTransferDisable binaryTransferEnable cancelSignalTimeout channelBinding
		classLoaderStrategy cleanupSavepoints connectExecutor connectExecutorArg connectTimeout convertBooleanToNumeric currentSchema
		databaseMetadataCacheFields databaseMetadataCacheFieldsMiB defaultRowFetchSize disableColumnSanitiser escapeSyntaxCallMode
		flushCacheOnDdl groupStartupParameters gssEncMode gsslib gssResponseTimeout gssUseDefaultCreds hideUnprivilegedObjects
		hostRecheckSeconds jaasApplicationName jaasLogin kerberosServerName loadBalanceHosts localSocketAddress loggerFile loggerLevel
		loginTimeout logServerErrorDetail logUnclosedConnections maxResultBuffer maxSendBufferSize options password pemKeyAlgorithm PGDBNAME
		PGHOST PGPORT preferQueryMode preparedStatementCacheQueries preparedStatementCacheSizeMiB prepareThreshold protocolVersion queryTimeout
		quoteReturningIdentifiers readOnly readOnlyMode receiveBufferSize replication requireAuth reWriteBatchedInserts
		reWriteBatchedInsertsSize scramMaxIterations sendBufferSize service socketFactory socketFactoryArg socketTimeout ssl sslcert sslfactory
		sslfactoryarg sslhostnameverifier sslkey sslmode sslNegotiation sslpassword sslpasswordcallback sslResponseTimeout sslrootcert
		sspiServiceClass stringtype targetServerType tcpKeepAlive tcpNoDelay unknownLength user useSpnego xmlFactoryFactory`
)

// No parameter of libpq or pgjdbc reaches a server that would reject it, and none that asks for security is dropped.
func TestEveryParameterIsClassified(t *testing.T) {
	settings := strings.Fields("application_name client_encoding options tcp_user_timeout")
	security := strings.Fields(`channel_binding channelBinding require_auth requireAuth requirepeer sslcrl sslcrldir ssl_min_protocol_version gssencmode
		gssEncMode scram_server_key scramMaxIterations sslfactory sslhostnameverifier socketFactory sslcertmode sslrootcert sslmode`)

	for _, name := range strings.Fields(libpqNames + " " + jdbcNames) {
		cfg, err := ParseURL("jdbc:postgresql://h,%2Frun/shop?sslmode=verify-full&" + name + "=SECRET")
		switch {
		case err != nil && strings.Contains(err.Error(), "SECRET"):
			t.Errorf("%s: the error shows the value: %v", name, err)
		case err == nil && slices.Contains(security, name):
			t.Errorf("%s accepts any value", name)
		case err == nil && len(cfg.RuntimeParams) > 0 != slices.Contains(settings, name):
			t.Errorf("%s: the server gets %v", name, cfg.RuntimeParams)
		}
	}
}

// Each environment variable of libpq has the effect of its parameter, or is known to be harmless to ignore.
func TestEveryVariableIsClassified(t *testing.T) {
	dir := t.TempDir()
	for name, text := range map[string]string{"passwords": "*:*:*:*:secret", "services": "[shop]\nport=1"} {
		if err := os.WriteFile(filepath.Join(dir, name), []byte(text), 0o600); err != nil {
			t.Fatal(err)
		}
	}

	t.Chdir(dir)
	// The variables of PQconninfoOptions and EnvironmentOptions in fe-connect.c, and those that libpq reads elsewhere.
	applied := map[string]string{
		"PGHOST": "host=other", "PGHOSTADDR": "hostaddr=127.0.0.2", "PGPORT": "port=1", "PGDATABASE": "dbname=x", "PGUSER": "user=x",
		"PGPASSWORD": "password=x", "PGPASSFILE": "passfile=passwords", "PGSERVICE": "service=x", "PGSERVICEFILE": "servicefile=services",
		"PGOPTIONS": "options=x", "PGAPPNAME": "application_name=x", "PGTZ": "timezone=x", "PGCONNECT_TIMEOUT": "connect_timeout=1",
		"PGTARGETSESSIONATTRS": "target_session_attrs=x", "PGMINPROTOCOLVERSION": "min_protocol_version=x", "PGMAXPROTOCOLVERSION": "max_protocol_version=x",
		"PGCHANNELBINDING": "channel_binding=x", "PGREQUIREAUTH": "require_auth=x", "PGREQUIREPEER": "requirepeer=x", "PGGSSENCMODE": "gssencmode=require",
		"PGSSLMODE": "sslmode=x", "PGREQUIRESSL": "requiressl=1", "PGSSLNEGOTIATION": "sslnegotiation=direct", "PGSSLSNI": "sslsni=0",
		"PGSSLCERT": "sslcert=x", "PGSSLKEY": "sslkey=x", "PGSSLCERTMODE": "sslcertmode=x", "PGSSLROOTCERT": "sslrootcert=x", "PGSSLCRL": "sslcrl=x",
		"PGSSLCRLDIR": "sslcrldir=x", "PGSSLMINPROTOCOLVERSION": "ssl_min_protocol_version=x", "PGSSLMAXPROTOCOLVERSION": "ssl_max_protocol_version=x",
	}

	ignored := strings.Fields(`PGCLIENTENCODING PGDATESTYLE PGGEQO PGSSLCOMPRESSION PGLOADBALANCEHOSTS PGLOCALEDIR PGSYSCONFDIR
		PGKRBSRVNAME PGGSSLIB PGGSSDELEGATION PGOAUTHCAFILE PGOAUTHDEBUG`) // the second line applies only to GSSAPI and OAuth, which the relay lacks
	contexts := map[string]string{ // in which the parameter matters
		"PGHOST": "", "PGSERVICEFILE": "service=shop", "PGREQUIREPEER": "host=/run", "PGSSLSNI": "host=db",
		"PGSSLCRL": "host=db sslmode=verify-full", "PGSSLCRLDIR": "host=db sslmode=verify-full",
	}

	effect := func(text string) string {
		cfg, err := ParseURL(text)
		if err != nil {
			return "refused"
		}
		var reached []string
		if cfg.Host == "127.0.0.1" { // needs no name server
			reached, _ = cfg.LookupFunc(t.Context(), cfg.Host)
		}
		return fmt.Sprint(hosts(cfg), reached, cfg.Database, cfg.User, cfg.Password, cfg.RuntimeParams, cfg.ConnectTimeout, cfg.SSLNegotiation,
			cfg.TLSConfig != nil && cfg.TLSConfig.ServerName != "")
	}

	const usual = "host=127.0.0.1"
	for _, name := range slices.AppendSeq(ignored, maps.Keys(applied)) {
		t.Setenv(name, "")
		os.Unsetenv(name) // Setenv restores it; pgx rejects an empty PGSSLCERTMODE
	}

	for name, parameter := range applied {
		t.Run(name, func(t *testing.T) {
			text, special := contexts[name]
			if !special {
				text = usual
			}

			without := effect(text)
			want := effect(text + " " + parameter)
			_, value, _ := strings.Cut(parameter, "=")
			t.Setenv(name, value)
			if got := effect(text); got != want || got == without {
				t.Errorf("got %s, want %s; without it: %s", got, want, without)
			}
		})
	}

	want := effect(usual)
	for _, name := range ignored {
		t.Setenv(name, "x")
		if got := effect(usual); got != want {
			t.Fatalf("%s: got %s, want %s", name, got, want)
		}
	}
}

func TestJDBCSpellingsAreHonoured(t *testing.T) {
	cfg, err := ParseURL("jdbc:postgresql://h/shop?sslmode=require&channelBinding=require&sslNegotiation=direct&requireAuth=scram-sha-256" +
		"&gssEncMode=allow&PGHOST=db&PGPORT=1&PGDBNAME=orders&readOnly=false&sslhostnameverifier=org.postgresql.ssl.PGjdbcHostnameVerifier&work_mem=1MB")
	if err != nil {
		t.Fatal(err)
	}
	got := fmt.Sprint([]string{cfg.ChannelBinding, cfg.SSLNegotiation, cfg.RequireAuth, hosts(cfg), cfg.Database}, cfg.RuntimeParams)
	if want := "[require direct scram-sha-256 db:1 orders] map[work_mem:1MB]"; got != want {
		t.Errorf("got %s, want %s", got, want)
	}
}

// A variable that asks for an unsupported check is refused, unless libpq would not make that check either.
func TestSecurityVariablesAreNotIgnored(t *testing.T) {
	for _, c := range []struct{ name, value, refused, accepted string }{
		{"PGSSLCRL", "/root.crl", "host=h sslmode=verify-full", "host=h sslmode=disable"},
		{"PGSSLCRLDIR", "/crls", "host=h sslmode=verify-ca", "host=h sslmode=verify-ca sslcrldir=''"},
		{"PGREQUIREPEER", "postgres", "host=h,/run/pg", "host=h"},
		{"PGGSSENCMODE", "require", "host=h", "host=h gssencmode=disable"},
		{"PGREQUIRESSL", "1", "host=h sslmode=prefer", "host=h,/run/pg sslmode=require"},
		{"PGHOSTADDR", "127.0.0.1", "host=a,b", "host=a,b hostaddr=''"},
		{"PGSSLMINPROTOCOLVERSION", "1.3", "host=h", "host=h ssl_min_protocol_version=TLSv1.3"},
	} {
		t.Run(c.name, func(t *testing.T) {
			t.Setenv(c.name, c.value)
			if _, err := ParseURL(c.refused); err == nil || !strings.HasPrefix(err.Error(), c.name+" ") {
				t.Errorf("%s: %v", c.refused, err)
			}
			if _, err := ParseURL(c.accepted); err != nil {
				t.Errorf("%s: %v", c.accepted, err)
			}
		})
	}

	t.Setenv("PGGSSENCMODE", "require")
	if CheckVariables() == nil {
		t.Error("PGGSSENCMODE is accepted without DATABASE_URL")
	}
}

func TestURLsOfOtherStacks(t *testing.T) {
	const at = "://app:secret@h:5433/shop"
	for url, options := range map[string]string{
		"ecto" + at + "?pool_size=10&timeout=15000&queue_target=50": "",
		"ecto+postgres" + at:                     "",
		"postgres" + at + "?uselibpqcompat=true": "",
		"vertx-reactive:postgresql" + at:         "",
		"r2dbc:pool:postgresql" + at + "?maxSize=20&connectTimeout=PT5S&applicationName=shop&targetServerType=PRIMARY": "",
		"r2dbc:postgresql" + at + "?options=lock_timeout=10s;work_mem=8MB":                                             "-c lock_timeout=10s -c work_mem=8MB",
	} {
		cfg, err := ParseURL(url)
		if err != nil {
			t.Errorf("%s: %v", url, err)
			continue
		}

		got := fmt.Sprintf("://%s:%s@%s:%d/%s", cfg.User, cfg.Password, cfg.Host, cfg.Port, cfg.Database)
		if got != at || cfg.RuntimeParams["options"] != options || len(cfg.RuntimeParams) != min(1, len(options)) {
			t.Errorf("%s: %s with the settings %v", url, got, cfg.RuntimeParams)
		}
	}

	for _, url := range []string{"r2dbc:mysql" + at, "ecto+mysql" + at, "r2dbc:postgresql" + at + "?sslMode=tunnel"} {
		if _, err := ParseURL(url); err == nil {
			t.Errorf("%s is accepted", url)
		}
	}
}
