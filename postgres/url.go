package postgres

import (
	"cmp"
	"context"
	"errors"
	"maps"
	"net"
	"net/url"
	"regexp"
	"strings"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"

	"walrelay/internal/plain"
)

var (
	// scheme matches PostgreSQL URL schemes, including those of JDBC, R2DBC, Quarkus, SQLAlchemy, Django and Ecto.
	scheme = regexp.MustCompile(`^(?i)(?:(?:jdbc:|vertx-reactive:|ecto\+)?(?:postgres|postgresql|postgis|pgsql|psql)(?:\+\w+)?` +
		`|r2dbcs?:(?:pool:)?(?:postgres|postgresql)(?::failover)?|ecto)://`)

	// server matches the part of a URL after the credentials: hosts, database and parameters. It
	// allows @ only in parameter values, so it does not match the tail of an unescaped password.
	server = regexp.MustCompile(`^` + host + `(?:,` + host + `)*(/[^\s/@?#]*)?(?:\?([\w.]+=[^\s&]*(?:&[\w.]+=[^\s&]*)*&?)?)?$`)

	// dotNet matches the pairs of a .NET connection string, which libpq's rules would take for one long value.
	dotNet = regexp.MustCompile(`(?i)^(?:host|server)\s*=\s*[^\s;]*\s*;|;\s*(?:host|server|port|database|user ?name|user ?id|uid|password|pwd)\s*=`)
	quoted = regexp.MustCompile(`'(?:[^'\\]|\\.)*'`)

	keyword = regexp.MustCompile(`^\w+\s*=`)
	escape  = regexp.MustCompile(`%[0-9A-Fa-f]{2}`)
)

const host = `(?:\[[0-9A-Fa-f:.]+(?:%[\w.]+)?\]|[^\s/@:?#,\[\]]*)(?::\d*)?`

// Errors for a malformed DATABASE_URL. They never quote the value, because any misplaced part of it
// could be the password.
var (
	errNoURL    = errors.New("DATABASE_URL cannot be read: write postgres://user:password@host:5432/database, or host=… dbname=…")
	errNoServer = errors.New("DATABASE_URL cannot be read: write postgres://user:password@host:5432/database, " +
		"with the special characters of user, password and database as %XX (@ is %40, / is %2F, % is %25)")
	errDotNet = errors.New("DATABASE_URL cannot be read: it has the semicolons of a .NET connection string; " +
		"write postgres://user:password@host:5432/database, with its SSL Mode as in ?sslmode=verify-full")
	errNoKeyword = errors.New("DATABASE_URL cannot be read: a keyword has an invalid value, or a value with a space is not in 'single quotes'")
)

// ParseURL parses DATABASE_URL in libpq's formats and those of common drivers. If text is empty,
// the libpq environment variables apply. The result's ConnString is normalised.
func ParseURL(text string) (*pgx.ConnConfig, error) {
	cfg, err := parseConnString(plain.Value(text))
	if err != nil {
		return nil, err
	}

	verifyServers(&cfg.Config)
	if err := cmp.Or(applyClientParameters(&cfg.Config), refuseMisplacedPassword(&cfg.Config), configureIAM(&cfg.Config)); err != nil {
		return nil, err
	}

	preferPrimary(&cfg.Config)
	return cfg, nil
}

// ConnectURL opens a connection with none of the relay's session settings but search_path and TCP keepalive.
func ConnectURL(ctx context.Context, text string) (*pgx.Conn, error) {
	cfg, err := ParseURL(text)
	if err != nil {
		return nil, err
	}
	return connect(ctx, cfg)
}

// AdminConnectTimeout bounds the wait of ConnectAdmin for a host that does not answer.
const AdminConnectTimeout = 10 * time.Second

// ConnectAdmin opens a connection for a command or a migration. Unlike Connect, it keeps the role's own timeouts.
func ConnectAdmin(ctx context.Context, text string) (*pgx.Conn, error) {
	cfg, err := ParseURL(text)
	if err != nil {
		return nil, err
	}

	cfg.RuntimeParams["application_name"] = "walrelay"
	cfg.ConnectTimeout = cmp.Or(cfg.ConnectTimeout, AdminConnectTimeout)
	return connectOrStandby(ctx, cfg)
}

func parseConnString(text string) (*pgx.ConnConfig, error) {
	prefix := scheme.FindString(text)
	if prefix == "" { // keyword/value format, or empty
		return readKeywords(text)
	}

	user, at, err := splitUser(text[len(prefix):])
	if err != nil {
		return nil, err
	}

	where, parameters, _ := strings.Cut(at, "?")
	pairs, err := libpqParameters(parameters, strings.ToLower(prefix))
	if err != nil {
		return nil, err
	}

	text = "postgres://" + user + where
	if len(pairs) > 0 {
		text += "?" + strings.Join(pairs, "&")
	}

	cfg, err := parseConfig(text)
	if err != nil {
		return nil, cmp.Or(asFileError(err), parameterError(pairs))
	}

	return cfg, nil
}

func readKeywords(text string) (*pgx.ConnConfig, error) {
	if dotNet.MatchString(quoted.ReplaceAllString(text, "")) {
		return nil, errDotNet
	}
	if text != "" && !keyword.MatchString(text) {
		return nil, errNoURL
	}

	cfg, err := parseConfig(text)
	if err != nil {
		return nil, cmp.Or(asFileError(err), checkVariables("host=localhost"), errNoKeyword)
	}
	return cfg, nil
}

// splitUser splits the text after the scheme into the credentials, including the @, and the rest.
// It accepts unescaped characters in the password if exactly one @ is followed by a valid server
// and database.
func splitUser(text string) (user, at string, err error) {
	// Try libpq's rule first: the credentials end at an @ that precedes any slash.
	if i := strings.IndexAny(text, "@/"); i >= 0 && text[i] == '@' {
		user = text[:i+1]
		at = text[i+1:]
	} else {
		at = text
	}

	if server.MatchString(at) && escaped(user) {
		return user, at, nil
	}

	found := 0
	for i, c := range text {
		if c != '@' {
			continue
		}
		if parts := server.FindStringSubmatch(text[i+1:]); parts != nil && len(parts[1]) > 1 {
			user = text[:i]
			at = text[i+1:]
			found++
		}
	}

	if found != 1 || escape.MatchString(user) {
		return "", "", errNoServer
	}

	name, password, _ := strings.Cut(user, ":")
	return url.UserPassword(name, password).String() + "@", at, nil
}

// escaped reports whether the credentials have no blanks and no invalid percent escapes.
func escaped(user string) bool {
	return !strings.Contains(escape.ReplaceAllString(user, ""), "%") && !strings.ContainsAny(user, " \t")
}

// ParseDatabase parses DATABASE_URL and adds the relay's dialer, timeout and pinned settings.
func ParseDatabase(text string, dial DialFunc) (*pgx.ConnConfig, error) {
	cfg, err := ParseURL(text)
	if err != nil {
		return nil, err
	}
	cfg.ConnectTimeout = cmp.Or(cfg.ConnectTimeout, connectTimeout)
	if dial == nil {
		dialer := &net.Dialer{KeepAliveConfig: keepAlive, Control: userTimeout}
		dial = dialer.DialContext
	}

	cfg.DialFunc = pgconn.DialFunc(dial)
	cfg.AfterNetConnect = refreshCredentials(cfg, func() (string, error) { return cfg.ConnString(), nil })

	for k, v := range pinned {
		// Setting names are case-insensitive. Remove other spellings, such as the "timezone" that
		// pgx derives from PGTZ, or either value could take effect.
		maps.DeleteFunc(cfg.RuntimeParams, func(given, _ string) bool { return strings.EqualFold(given, k) })
		cfg.RuntimeParams[k] = v
	}

	return cfg, nil
}
