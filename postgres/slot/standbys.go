package slot

import (
	"fmt"
	"regexp"
	"strings"

	"walrelay/postgres"
)

// CheckStandbys returns an error if the relay would be a synchronous standby, so that commits would
// wait for Kafka instead of a replica. It evaluates the setting, because few roles can see
// sync_state in pg_stat_replication.
func CheckStandbys(status Status) error {
	if !matchesStandby(status.Standbys, postgres.ApplicationName) {
		return nil
	}

	return &postgres.ModeError{
		Cause: postgres.CauseSynchronousStandby,
		Reason: fmt.Sprintf("synchronous_standby_names = '%s' makes this relay a synchronous standby: "+
			"commits would wait for Kafka and return without a replica", status.Standbys),
		Remedy: fmt.Sprintf("name your standbys in synchronous_standby_names instead of '*', leaving out %s "+
			"(Patroni's synchronous_mode_strict sets '*' while no replica is available: restore one)", postgres.ApplicationName),
	}
}

// standbyToken matches a quoted name, a bare word or an opening parenthesis.
var standbyToken = regexp.MustCompile(`"(?:[^"]|"")*"|[^\s,()"]+|\(`)

// matchesStandby reports whether a value of synchronous_standby_names matches standby. The syntax
// is "name, ..." or "[FIRST|ANY] n (name, ...)".
func matchesStandby(setting, standby string) bool {
	named := false
	for _, token := range standbyToken.FindAllString(setting, -1) {
		if token == "(" {
			named = false // the preceding tokens were the method and the count
			continue
		}
		if inner, quoted := strings.CutPrefix(token, `"`); quoted {
			token = strings.ReplaceAll(strings.TrimSuffix(inner, `"`), `""`, `"`)
		}
		named = named || token == "*" || strings.EqualFold(token, standby)
	}
	return named
}
