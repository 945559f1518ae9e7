package config

import (
	"strings"
	"testing"
)

func TestCommentsAndWildcards(t *testing.T) {
	for table, valid := range map[string]bool{"public.outbox  # checked": false, "*.outbox": false, "outbox_*": false, "Outbox #2": true, "'outbox_*'": true} {
		if _, _, err := Load(minimalEnv("OUTBOX_TABLE=" + table)); (err == nil) != valid {
			t.Errorf("%s: %v", table, err)
		}
	}
}

func TestCommentInAValueIsRefused(t *testing.T) {
	for _, variable := range []string{
		"OUTBOX_PENDING=status=NEW # checked", "OUTBOX_PENDING=status=NEW\t#checked", `OUTBOX_PENDING=status="NEW" # "checked"`, "ROUTER_SERVICE= # the default",
		"ROUTER_SERVICE=#default", "ROUTER_SERVICE='shop' # 2 teams", "ROUTER_TOPIC_REGEX=(.*)  # all", "ROUTER_TOPIC_REGEX=# none", "ROUTER_TOPIC_REGEX=(.*) #all",
		"ROUTER_TOPIC_REGEX=(.*) #TODO: all-topics", "ROUTER_TOPIC_REGEX=(.*) # all (for now)", "OUTBOX_COLUMN_HEADERS=#none", "KAFKA_SASL_USERNAME=# none",
	} {
		name, _, _ := strings.Cut(variable, "=")
		if _, _, err := Load(minimalEnv(variable)); err == nil || !strings.Contains(err.Error(), name+" ends in a # comment") {
			t.Errorf("%s: got %v", variable, err)
		}
	}

	for _, variable := range []string{
		"KAFKA_SASL_PASSWORD=#a # b", "ROUTER_TOPIC_REGEX=([^ #]+) #(.*)", "ROUTER_TOPIC_REGEX=#(.*)", "ROUTER_SOURCE=/shop#orders",
		`OUTBOX_PENDING=status="on # hold"`, "ROUTER_HEADERS='channel=a # b'", `OUTBOX_PENDING=status = NEW|"on # hold"`, "ROUTER_HEADERS=ref=Order #{id}",
		"ROUTER_TOPIC_REGEX=(.*) # (.*)", "OUTBOX_COLUMN_AGGREGATE_ID='Order #'", "KAFKA_SASL_USERNAME=#relay",
	} {
		if problems, _ := checkLiterals(Config{}, []string{variable}); len(problems) > 0 {
			t.Errorf("%s: got %v", variable, problems)
		}
	}
}

func TestCommentDoesNotDelayAStartThatSkips(t *testing.T) {
	for _, variables := range [][]string{
		{"RELAY_EXISTING_ROWS=skip", "KAFKA_CLIENT_ID=relay # quota"},
		{"RELAY_EXISTING_ROWS=skip", "OUTBOX_PUBLISHED=status=SENT # for the cleanup"},
		{"RELAY_AFTER_PUBLISH=keep", "RELAY_MODE=wal", "ROUTER_HEADERS=team=shop # for now"},
	} {
		_, warnings, err := Load(minimalEnv(variables...))
		if err != nil || !strings.Contains(strings.Join(warnings, " "), "ends in a # comment") {
			t.Errorf("%s: got %v and %v", variables, warnings, err)
		}
	}
}

// Otherwise the advice to run migrate up would create a table of that name.
func TestCommentInTheTableIsAlwaysRefused(t *testing.T) {
	_, _, err := Load(minimalEnv("RELAY_EXISTING_ROWS=skip", "OUTBOX_TABLE=outbox # orders"))
	if err == nil || !strings.Contains(err.Error(), "OUTBOX_TABLE ends in a # comment") {
		t.Errorf("got %v", err)
	}
}

func TestSQLSpellingInStatusSettings(t *testing.T) {
	for _, name := range []string{"OUTBOX_PENDING", "OUTBOX_PUBLISHED"} {
		if _, _, err := Load(minimalEnv(name + "=status='NEW'")); err == nil || !strings.Contains(err.Error(), name+": status='NEW' is spelled as in SQL") {
			t.Errorf("%s: got %v", name, err)
		}
		if _, _, err := Load(minimalEnv(name + `=status="'NEW'"`)); err != nil {
			t.Error(err)
		}
	}
}
