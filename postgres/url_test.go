package postgres

import (
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
)

// ParseURL accepts other drivers' URL formats and unescaped passwords.
func TestURLs(t *testing.T) {
	t.Setenv("PGPORT", "16199")
	for _, c := range []struct{ url, want string }{
		{"postgres://u:pw@h:5433/shop", "u pw h:5433 shop"},
		{"postgresql://u:pw@h1:1,h2:2/shop?sslmode=disable", "u pw h1:1, h2:2 shop"},
		{"postgres://u:pw@[::1]:5433/shop", "u pw [::1]:5433 shop"},
		{"postgres://u:p%40w@h:1/shop?application_name=a@b", "u p@w h:1 shop"},
		{"postgres://u@%2Frun%2Fpg:1/shop", "u  /run/pg:1 shop"},
		{"postgres:///shop?host=/run/pg&port=1&user=u&password=a@/b", "u a@/b /run/pg:1 shop"},
		{"host=h port=1 user=u password='p w' dbname=shop", "u p w h:1 shop"},

		{"'postgres://u:pw@h:1/shop'", "u pw h:1 shop"},
		{" \"postgres://u:pw@h:1/shop\"\r\n", "u pw h:1 shop"},
		{"\ufeffpostgres://u:pw@h:1/shop", "u pw h:1 shop"},
		{"Postgres://u:pw@h:1/shop", "u pw h:1 shop"},
		{"postgresql+asyncpg://u:pw@h:1/shop?ssl=disable&prepared_statement_cache_size=0", "u pw h:1 shop"},
		{"postgresql+psycopg2://u:pw@h:1/shop", "u pw h:1 shop"},
		{"jdbc:postgresql://h:1/shop?user=u&password=pw&currentSchema=a", "u pw h:1 shop"},
		{"postgres://u:pw@h:1/shop?schema=public&pgbouncer=true&connection_limit=1", "u pw h:1 shop"},
		{"postgis://u:pw@h:1/shop?pool=5&sslmode=Disable", "u pw h:1 shop"},
		{"postgres://u:pw@h:1/shop?ssl=false&statement_timeout=5", "u pw h:1 shop statement_timeout=5"},
		{"postgresql://u:pw@h:1/shop?serverVersion=15&charset=utf8", "u pw h:1 shop"},
		{"postgres://u:pw@h:1/shop?pool_max_conns=10&pool_max_conn_lifetime=1h&gssencmode=disable", "u pw h:1 shop"},
		{"jdbc:postgresql://h:1/shop?user=u&password=pw==&options=-c+search_path=a%20-c%20b=1", "u pw== h:1 shop options=-c search_path=a -c b=1"},
		{"host=h port=1 user=u password=a;b dbname=shop keepalives=1 pool_max_conns=10 gssencmode=prefer", "u a;b h:1 shop"},
		{"host=h port=1 user=u password='a;port=\\';host=b' dbname=shop", "u a;port=';host=b h:1 shop"},
		{"postgres://u:a%3Bpassword=b@h:1/passwords?options=-c%20app.password%3Dx", "u a;password=b h:1 passwords options=-c app.password=x"},
		{"postgres://h:1/shop?user=IAM:u@cloud&password=a;pwd=b&app.dsn=a;password=b", "IAM:u@cloud a;pwd=b h:1 shop app.dsn=a;password=b"},

		{"postgres://u:THIS@THAT@h:1/shop", "u THIS@THAT h:1 shop"},
		{"postgres://u:1/THAT@h:1/shop", "u 1/THAT h:1 shop"},
		{"postgres://u:a/b@c/d@h:1/shop?application_name=a@b", "u a/b@c/d h:1 shop"},
		{"postgres://u:a#b?c:d&e=f+g@h:1/shop", "u a#b?c:d&e=f+g h:1 shop"},
		{"postgres://u:100%@h:1/shop", "u 100% h:1 shop"},
		{"postgres://u:p w@h:1/shop", "u p w h:1 shop"},
		{"postgres://u@cloud:pw@h:1/shop", "u@cloud pw h:1 shop"},
	} {
		cfg, err := ParseURL(c.url)
		if err != nil {
			t.Errorf("%s: %v", c.url, err)
			continue
		}

		got := fmt.Sprintf("%s %s %s %s", cfg.User, cfg.Password, strings.NewReplacer("[/run/pg]", "/run/pg").Replace(hosts(cfg)), cfg.Database)
		for _, name := range slices.Sorted(maps.Keys(cfg.RuntimeParams)) {
			if name != "application_name" {
				got += " " + name + "=" + cfg.RuntimeParams[name]
			}
		}
		if again, err := ParseURL(cfg.ConnString()); got != c.want || err != nil || again.Password != cfg.Password || again.Host != cfg.Host {
			t.Errorf("%s parsed as %s, want %s; parsing ConnString: %v", c.url, got, c.want, err)
		}
	}
}

// Ambiguous and malformed URLs are rejected without quoting any part of them.
func TestInvalidURLs(t *testing.T) {
	for url, want := range map[string]string{
		"postgres://u:p@THIS/THAT@h":                      "special characters",
		"postgres://u:THIS@THAT%41@h/shop":                "special characters",
		"postgres://u:THIS@THAT/x@h/y?options=a@b/c":      "special characters",
		"postgres://u:THISTHAT@h:port/shop":               "special characters",
		"postgres://u:THISTHAT@h:99999/shop":              "port",
		"postgres://u:THISTHAT@h/shop?sslmode=THAT":       "sslmode has an invalid value",
		"postgres://u:THIS@h/shop?sslrootcert=/THAT":      "sslrootcert: no such file",
		"postgres://u:THIS@h/shop?connect_timeout=THAT":   "connect_timeout has an invalid value",
		"postgres://u:THIS@h/shop?target_session_attrs=T": "target_session_attrs has an invalid value",
		"mysql://u:THISTHAT@h/shop":                       "write postgres://",
		"u:THISTHAT@h/shop":                               "write postgres://",
		"THISTHAT":                                        "write postgres://",
		"host=h password=THIS THAT dbname=shop":           "single quotes",
		"host=h port=THAT password='THIS":                 "single quotes",
		"jdbc:postgresql:shop":                            "write postgres://",
	} {
		_, err := ParseURL(url)
		if err == nil || !strings.HasPrefix(err.Error(), "DATABASE_URL cannot be read: ") || !strings.Contains(err.Error(), want) ||
			strings.Contains(err.Error(), "THIS") || strings.Contains(err.Error(), "THAT") {
			t.Errorf("%s: %v", url, err)
		}
	}
}

// A value that has swallowed the password would be printed, by the relay or in the server's error.
func TestMisplacedPasswordIsNotShown(t *testing.T) {
	for _, url := range []string{
		"jdbc:postgresql://h:1/shop?user=u;password=SECRET",
		"jdbc:postgresql://h:1/shop;user=u;password=SECRET",
		"jdbc:postgresql://h;user=u;Password=SECRET",
		"jdbc:postgresql://h/shop&user=u&password=SECRET",
		"jdbc:postgresql://h/shop?user=u?password=SECRET",
		"jdbc:postgresql://h/shop?user=u,pwd=SECRET",
		"jdbc:postgresql://h/shop?user=upassword=SECRET",
		"jdbc:postgresql://h/shop?user=u%26password%3DSECRET",
		"jdbc:postgresql://h/shop?user=u&amp;password=SECRET",
		"jdbc:postgresql://h/shop?user=u password=SECRET",
		"jdbc:postgresql://h:1?user=u&password=a@SECRET",
		"jdbc:postgresql://h:1/shop;password=a@SECRET/b",
		"postgres://u;password=SECRET@h/shop",
		"postgres://h/shop?work_mem=1MB;password=SECRET",
		"postgres://h/shop?options=-cwork_mem=1MB;sslpassword=SECRET",
		"postgres://h/shop?sslrootcert=/ca;password=SECRET",
		"host=h,password=SECRET",
		"host=h user=u&password=SECRET",
		"host=h user= password=SECRET",
		"host=h work_mem= password=SECRET",
		"host=h dbname=postgres://u:SECRET@h/shop",
		"host=u:SECRET@h",
	} {
		if _, err := ParseURL(url); err == nil || !strings.HasPrefix(err.Error(), "DATABASE_URL cannot be read: ") || strings.Contains(err.Error(), "SECRET") {
			t.Errorf("%s: %v", url, err)
		}
	}
}

func TestLibpqVariables(t *testing.T) {
	if err := CheckVariables(); err != nil {
		t.Fatal(err)
	}

	services := filepath.Join(t.TempDir(), "pg_service.conf")
	for _, c := range []struct{ name, value, file string }{
		{"PGPORT", "54e32", ""}, {"PGSSLMODE", "yes", ""}, {"PGSSLROOTCERT", "/nowhere", ""}, {"PGCONNECT_TIMEOUT", "soon", ""},
		{"PGTARGETSESSIONATTRS", "master", ""}, {"PGREQUIREAUTH", "all", ""}, {"PGMINPROTOCOLVERSION", "2", ""}, {"PGCHANNELBINDING", "no", ""},
		{"PGSERVICE", "shop", "\ufeff[shop]\r\nhost=h\r\n"}, {"PGSERVICE", "shop", "[other]\nhost=h\n"},
	} {
		t.Run(c.name, func(t *testing.T) {
			t.Setenv("PGHOST", "h")
			t.Setenv("PGSERVICEFILE", services)
			if err := os.WriteFile(services, []byte(c.file), 0o600); err != nil {
				t.Fatal(err)
			}

			t.Setenv(c.name, c.value)
			for _, url := range []string{"", "postgres://h/shop", "host=h"} {
				if _, err := ParseURL(url); err == nil || !strings.HasPrefix(err.Error(), c.name+" ") {
					t.Errorf("%q: %v", url, err)
				}
			}
		})
	}

	t.Setenv("PGSERVICE", "shop")
	t.Setenv("PGSERVICEFILE", services)
	if err := os.WriteFile(services, []byte("# of Windows\r\n[shop]\r\nhost = h\r\ndbname=shop \r\n"), 0o600); err != nil {
		t.Fatal(err)
	}
	if cfg, err := ParseURL(""); err != nil || cfg.Host != "h" || cfg.Database != "shop" {
		t.Errorf("service file with CRLF line endings: %v", err)
	}
}
