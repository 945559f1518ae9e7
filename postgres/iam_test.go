package postgres

import (
	"net/url"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"
)

// staticAWS replaces the machine's AWS configuration, so that the SDK uses no network.
func staticAWS(t *testing.T) {
	for _, pair := range os.Environ() {
		if name, _, _ := strings.Cut(pair, "="); strings.HasPrefix(name, "AWS_") {
			t.Setenv(name, "")
		}
	}

	t.Setenv("AWS_EC2_METADATA_DISABLED", "true")
	t.Setenv("AWS_CONFIG_FILE", os.DevNull)
	t.Setenv("AWS_SHARED_CREDENTIALS_FILE", os.DevNull)
	t.Setenv("AWS_ACCESS_KEY_ID", "AKIDTEST")
	t.Setenv("AWS_SECRET_ACCESS_KEY", "secret")
	t.Setenv("AWS_REGION", "eu-north-1")
}

func iamDatabase(t *testing.T, host string) *pgx.ConnConfig {
	t.Helper()
	db, err := ParseDatabase("postgres://relay@"+host+":5432/shop?aws_iam=true&sslmode=prefer", nil)
	if err != nil {
		t.Fatal(err)
	}
	if len(db.Fallbacks) > 0 {
		t.Error("the token can be sent without TLS")
	}
	return db
}

// nextToken returns the parameters of the token for the next connection, without connecting.
func nextToken(t *testing.T, db *pgx.ConnConfig) url.Values {
	t.Helper()
	cfg := db.Config.Copy()
	if _, err := cfg.AfterNetConnect(t.Context(), cfg, nil); err != nil {
		t.Fatal(err)
	}

	token, err := url.Parse("//" + cfg.Password)
	if err != nil || token.Host != db.Host+":5432" {
		t.Fatalf("token %q: %v", cfg.Password, err)
	}
	return token.Query()
}

func TestIAMTokenIsFreshForEachConnection(t *testing.T) {
	staticAWS(t)
	synctest.Test(t, func(t *testing.T) {
		db := iamDatabase(t, "localhost")
		path := filepath.Join(t.TempDir(), "url")
		ReloadCredentials(db, path)

		for _, user := range []string{"first", "second"} {
			if err := os.WriteFile(path, []byte("postgres://"+user+"@localhost/shop?aws_iam=true"), 0o600); err != nil {
				t.Fatal(err)
			}
			now := time.Now().UTC().Format("20060102T150405Z")
			if token := nextToken(t, db); token.Get("DBUser") != user || token.Get("X-Amz-Date") != now {
				t.Errorf("token %v, want one for %s at %s", token, user, now)
			}
			time.Sleep(time.Hour)
		}
	})
}

func TestIAMRegion(t *testing.T) {
	staticAWS(t)
	for host, want := range map[string]string{
		"shop.cluster-example.us-east-2.rds.amazonaws.com": "us-east-2",
		"shop.example.us-gov-west-1.rds.amazonaws.com":     "us-gov-west-1",
		"shop.example.rds.cn-north-1.amazonaws.com.cn":     "cn-north-1",
		"localhost": "eu-north-1",
	} {
		if got := nextToken(t, iamDatabase(t, host)).Get("X-Amz-Credential"); !strings.HasSuffix(got, "/"+want+"/rds-db/aws4_request") {
			t.Errorf("%s: scope %s, want region %s", host, got, want)
		}
	}
}

func TestIncompleteAWSConfiguration(t *testing.T) {
	for variable, want := range map[string]string{"AWS_ACCESS_KEY_ID": "find AWS credentials", "AWS_REGION": "region is unknown"} {
		staticAWS(t)
		t.Setenv(variable, "")
		db := iamDatabase(t, "localhost")
		if _, err := db.AfterNetConnect(t.Context(), &db.Config, nil); !IsAuthenticationFailure(err) || !strings.Contains(err.Error(), want) {
			t.Errorf("without %s: %v, want %q", variable, err, want)
		}
	}
}

func TestUnusableParametersAreNamed(t *testing.T) {
	for text, want := range map[string]string{
		"postgres://a/shop?aws_iam=maybe":                    "aws_iam has an invalid value",
		"postgres://a,b/shop?aws_iam=true":                   "several hosts",
		"host=a aws_iam=true sslmode=disable":                "requires TLS",
		"host=a aws_iam=true sslmode=allow":                  "requires TLS",
		"jdbc:postgresql://a,b/shop?targetServerType=leader": "targetServerType has an invalid value",
	} {
		if _, err := ParseURL(text); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("%s: %v, want %q", text, err, want)
		}
	}
}

func TestRefusedReplicationNamesTheIAMParameter(t *testing.T) {
	staticAWS(t)
	err := replicationError(iamDatabase(t, "shop.example.eu-west-1.rds.amazonaws.com"), &pgconn.PgError{Code: "28P01"})
	if !strings.Contains(err.Error(), "rds.iam_auth_for_replication = 1") {
		t.Error(err)
	}
}
