package postgres

import (
	"cmp"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"maps"
	"os"
	"slices"
	"strings"
	"syscall"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"

	"walrelay/internal/pemfile"
	"walrelay/internal/plain"
)

// hidden is the prefix of a parameter that names a file which pgx must not open. The parameter keeps
// the path in ConnString, which is parsed again for each connection.
const hidden = "walrelay_"

// parseConfig is pgx.ParseConfig, except that package pemfile reads the files that the connection
// string or a variable names. pgx accepts only standard PEM, and cannot be given a file's content.
// Files that only a service file or libpq's defaults name are left to pgx.
func parseConfig(text string) (*pgx.ConnConfig, error) {
	given := parameterValues(text)
	if file := findFile(given, "servicefile"); usesService(given) && plain.TooLarge(file.path) {
		return nil, file.tooLargeError()
	}

	// An oversized password file is an error only if the password has no other source.
	passfile := findFile(given, "passfile")
	skipPassfile := plain.TooLarge(passfile.path)
	if skipPassfile {
		text = withParameter(text, "passfile", "")
	}

	files := findTLSFiles(text)
	cfg, err := files.parse(text)
	if err != nil {
		return nil, err
	}
	if skipPassfile && cfg.Password == "" {
		return nil, passfile.tooLargeError()
	}

	isHidden := func(name string) bool { return strings.HasPrefix(name, hidden+"ssl") }
	readByPgx := !slices.ContainsFunc(slices.Collect(maps.Keys(cfg.RuntimeParams)), isHidden)
	maps.DeleteFunc(cfg.RuntimeParams, func(name, _ string) bool { return isHidden(name) })

	// pgx can read what pemfile cannot, such as a key with an sslpassword. Its result then stands.
	if err := files.install(&cfg.Config); err != nil && !readByPgx {
		return nil, fileError{err}
	}

	return cfg, nil
}

// fileError names an unusable file. Unlike pgx's errors, it can be printed.
type fileError struct{ error }

// asFileError returns err if it is a fileError, and otherwise nil.
func asFileError(err error) error {
	if errors.As(err, new(fileError)) {
		return err
	}
	return nil
}

// namedFile is a path and the parameter or variable that gave it. The path is empty if there is none.
type namedFile struct{ source, path string }

// findFile returns the file of a parameter, or else of its libpq variable.
func findFile(given map[string]string, name string) namedFile {
	overridable := usesService(given) && name != "servicefile" // a service overrides the variables
	if path, ok := given[name]; ok || overridable {
		return namedFile{name, cmp.Or(given[hidden+name], path)}
	}

	variable := "PG" + strings.ToUpper(name)
	return namedFile{variable, os.Getenv(variable)}
}

func usesService(given map[string]string) bool {
	return cmp.Or(given["service"], os.Getenv("PGSERVICE")) != ""
}

type tlsFiles struct{ root, cert, key namedFile }

func findTLSFiles(text string) tlsFiles {
	given := parameterValues(text)
	files := tlsFiles{findFile(given, "sslrootcert"), findFile(given, "sslcert"), findFile(given, "sslkey")}
	if files.root.path == "system" {
		files.root.path = ""
	}

	return files
}

// parse lets pgx try the files first, unless one is too large: pgx reads them without a limit.
func (f tlsFiles) parse(text string) (*pgx.ConnConfig, error) {
	if plain.TooLarge(f.root.path) || plain.TooLarge(f.cert.path) || plain.TooLarge(f.key.path) {
		return f.parseHidden(text)
	}

	cfg, err := pgx.ParseConfig(text)
	if err != nil {
		return f.parseHidden(text)
	}
	return cfg, nil
}

// parseHidden parses text without letting pgx open the files.
func (f tlsFiles) parseHidden(text string) (*pgx.ConnConfig, error) {
	hide := func(name string, file namedFile) {
		text = withParameter(withParameter(text, name, ""), hidden+name, file.path)
	}
	if f.root.path != "" {
		hide("sslrootcert", f.root)
	}
	if f.cert.path != "" || f.key.path != "" {
		hide("sslcert", f.cert)
		hide("sslkey", f.key)
	}

	cfg, err := pgx.ParseConfig(text)
	if err == nil && f.root.path != "" && isModeRequire(&cfg.Config) {
		return pgx.ParseConfig(withParameter(text, "sslmode", "verify-ca")) // what require means with a CA file
	}

	return cfg, err
}

// isModeRequire reports whether cfg insists on TLS but verifies nothing. It looks at the effect,
// because sslmode has several sources.
func isModeRequire(cfg *pgconn.Config) bool {
	unverified := false
	for _, h := range attempts(cfg) {
		if h.TLSConfig != nil {
			unverified = h.TLSConfig.InsecureSkipVerify && h.TLSConfig.VerifyPeerCertificate == nil
		} else if !isSocket(h) {
			return false
		}
	}
	return unverified
}

// install reads the files into the TLS configuration of each host.
func (f tlsFiles) install(cfg *pgconn.Config) error {
	configs := tlsConfigs(cfg)
	if len(configs) == 0 {
		return nil
	}

	if f.root.path != "" {
		roots, err := f.roots()
		if err != nil {
			return err
		}
		for _, c := range configs {
			c.RootCAs = roots
		}
	}

	if f.cert.path == "" && f.key.path == "" || cfg.SSLCertMode == "disable" {
		return nil
	}

	if _, err := f.keyPair(); err != nil {
		return err
	}

	for _, c := range configs {
		c.GetClientCertificate = f.clientCertificate
	}

	return nil
}

// tlsConfigs returns the TLS configurations of all hosts.
func tlsConfigs(cfg *pgconn.Config) []*tls.Config {
	all := []*tls.Config{cfg.TLSConfig}
	for _, f := range cfg.Fallbacks {
		all = append(all, f.TLSConfig)
	}
	return slices.DeleteFunc(all, func(c *tls.Config) bool { return c == nil })
}

func (f tlsFiles) roots() (*x509.CertPool, error) {
	file, err := f.root.read()
	if err != nil {
		return nil, err
	}
	return file.Pool()
}

func (f tlsFiles) keyPair() (tls.Certificate, error) {
	if f.cert.path == "" || f.key.path == "" {
		return tls.Certificate{}, errors.New("DATABASE_URL cannot be read: a client certificate needs both sslcert and sslkey (or PGSSLCERT and PGSSLKEY)")
	}

	cert, certErr := f.cert.read()
	key, keyErr := f.key.read()
	if err := cmp.Or(certErr, keyErr); err != nil {
		return tls.Certificate{}, err
	}
	return pemfile.KeyPair(cert, key)
}

// clientCertificate rereads the files, so that they can be rotated.
func (f tlsFiles) clientCertificate(request *tls.CertificateRequestInfo) (*tls.Certificate, error) {
	pair, err := f.keyPair()
	if err != nil {
		return nil, err
	}
	if request.SupportsCertificate(&pair) != nil {
		return new(tls.Certificate), nil // send none, as crypto/tls would
	}
	return &pair, nil
}

func (f namedFile) isVariable() bool { return strings.HasPrefix(f.source, "PG") }

// setting returns the source as an error message names it.
func (f namedFile) setting() string {
	if f.isVariable() {
		return f.source
	}
	return "DATABASE_URL parameter " + f.source
}

func (f namedFile) tooLargeError() error {
	return fileError{fmt.Errorf("%s: %w", f.setting(), plain.ErrTooLarge)}
}

func (f namedFile) read() (pemfile.File, error) {
	unreadable := "DATABASE_URL cannot be read: " + f.source
	if f.isVariable() {
		unreadable = f.source + " refers to an unreadable file"
	}

	file, err := pemfile.Read(f.setting(), f.path)
	if cause, ok := errors.AsType[syscall.Errno](err); ok {
		return file, fmt.Errorf("%s: %w", unreadable, cause)
	}
	return file, err
}
