package postgres

import (
	"slices"
	"strings"
	"testing"

	"github.com/jackc/pgx/v5"
)

// sslModeOf returns the sslmode whose effect the configuration has, without a root certificate.
func sslModeOf(cfg *pgx.ConnConfig) string {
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
	} {
		if _, err := ParseURL(url); err == nil || !strings.Contains(err.Error(), want) || strings.Contains(err.Error(), "SECRET") {
			t.Errorf("%s: %v, want an error about %s", url, err, want)
		}
	}
}
