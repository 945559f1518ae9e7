package postgres

import (
	"fmt"
	"slices"
	"testing"
)

func TestShownSQLCanBeFoundAgain(t *testing.T) {
	message := "it is broken: " + ShowSQL("BEGIN; DROP TABLE %s; COMMIT", Ident("a\n    b;")) + "or" + ShowSQL("SELECT %s", ShowLiteral("it's\n"))
	want := []string{"false it is broken:", `true BEGIN; DROP TABLE "a\n    b;"; COMMIT;`, "false or", `true SELECT E'it\U00000027s\U0000000a';`}
	var got []string
	for part, isSQL := range SplitSQL(message) {
		got = append(got, fmt.Sprint(isSQL, " ", part))
	}
	if !slices.Equal(got, want) {
		t.Errorf("got %q, want %q", got, want)
	}
	if got := InlineSQL("run" + ShowSQL("VACUUM") + "and wait"); got != "run VACUUM; and wait" {
		t.Errorf("on one line: %q", got)
	}
}
