package postgres

import (
	"errors"
	"regexp"
	"strings"

	"github.com/jackc/pgx/v5/pgconn"
)

const passwordKeyword = `(?i:(?:ssl)?password|passwd|pwd)\s*=`

var (
	// passwordInName matches a host, user or database that contains a password parameter or a whole URL.
	passwordInName = regexp.MustCompile(passwordKeyword + `|://.*@`)

	// passwordInSetting needs a separator, because options=-c app.password=… is valid.
	passwordInSetting = regexp.MustCompile(`(?:^|[;,&?])\s*` + passwordKeyword)

	// portAsPassword matches what host:5432?password=a@b yields as the password. Its tail b has become the host.
	portAsPassword = regexp.MustCompile(`(?:^|:)\d+[/?;&].*` + passwordKeyword)

	errMisplacedPassword = errors.New("DATABASE_URL cannot be read: the password has become part of another value; " +
		"separate parameters as in postgres://host:5432/database?user=…&password=…, or keywords with spaces, and leave out empty ones")
)

// refuseMisplacedPassword fails if a wrong separator has moved the password into a value that the relay
// prints, or that the server quotes in an error.
func refuseMisplacedPassword(cfg *pgconn.Config) error {
	if passwordInName.MatchString(cfg.User) || passwordInName.MatchString(cfg.Database) || portAsPassword.MatchString(cfg.Password) {
		return errMisplacedPassword
	}

	for _, a := range attempts(cfg) {
		if passwordInName.MatchString(a.Host) || !isSocket(a) && strings.Contains(a.Host, "@") {
			return errMisplacedPassword
		}
	}

	for name, value := range cfg.RuntimeParams {
		anyText := name == "application_name" || strings.Contains(name, ".") // the server rejects no value of these
		if !anyText && passwordInSetting.MatchString(value) {
			return errMisplacedPassword
		}
	}

	return nil
}
