package rowstatus

import (
	"strings"
	"testing"
)

func TestSQLSpellingIsRefused(t *testing.T) {
	for _, c := range []struct{ text, meant, literal string }{
		{"status='SENT'", "write status=SENT for", `status="'SENT'"`},
		{"a=1, status = 'it''s'::state", "write status=it's for", `status="'it''s'::state"`},
		{"status=‘SENT’", "write status=SENT for", `status="‘SENT’"`},
		{"error=''", `write error="" for`, `error="''"`},
		{"locked_by=NULL", "write only locked_by for", `locked_by="NULL"`},
		{"locked_by=null", "write only locked_by for", `locked_by="null"`},
		{"status='A,B'", "in double quotes", `status="'A"`},
		{"status=NEW AND target=kafka", "with commas", `status="NEW AND target=kafka"`},
	} {
		_, err := Parse(c.text)
		if err == nil || !strings.Contains(err.Error(), c.meant) || !strings.Contains(err.Error(), c.literal) {
			t.Errorf("%s: got %v, want %s and %s", c.text, err, c.meant, c.literal)
		}
		if _, err := Parse(Respell(c.text)); err != nil {
			t.Errorf("the stored setting %s: %v", c.text, err)
		}
	}
}

func TestFormatKeepsTheValue(t *testing.T) {
	for _, value := range []string{"NEW", "'NEW'", "NULL", "", " a", `a,"b"`, "it's", "nullable", "sent or lost"} {
		columns, err := Parse(Format("status", value))
		if err != nil || len(columns) != 1 || *columns[0].Values[0] != value {
			t.Errorf("%q: got %v, %v", value, columns, err)
		}
	}
}

func TestStoredSpellingKeepsItsMeaning(t *testing.T) {
	const stored = "status='NEW',owner=NULL"
	for text, want := range map[string]bool{`status="'NEW'", owner="NULL"`: true, `status=NEW,owner="NULL"`: false, `status="'NEW'",owner`: false} {
		if Equal(stored, text) != want {
			t.Errorf("%s equals %s: want %t", stored, text, want)
		}
	}
}
