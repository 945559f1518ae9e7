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
	_, warnings, err := Load(minimalEnv("OUTBOX_PENDING=status=NEW # checked"))
	if err != nil || len(warnings) != 1 || !strings.HasPrefix(warnings[0], "OUTBOX_PENDING") {
		t.Errorf("warnings %q, error %v", warnings, err)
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
