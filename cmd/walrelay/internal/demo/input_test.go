package demo

import (
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"
)

// enter sends each of the pastes at once, with a pause before and after it. It returns the executed scripts and the output.
func enter(t *testing.T, terminal bool, pastes ...string) (executed []string, output string) {
	t.Helper()
	var out strings.Builder
	synctest.Test(t, func(t *testing.T) {
		lines := make(chan string)
		go func() {
			defer close(lines)
			time.Sleep(time.Second)
			for _, paste := range pastes {
				for line := range strings.Lines(paste) {
					lines <- line
				}
				time.Sleep(time.Second)
			}
		}()
		readScripts(t.Context(), lines, terminal, newView(&out, false), func(sql string) { executed = append(executed, sql) })
	})
	return executed, out.String()
}

func TestInputIsDividedAfterStatements(t *testing.T) {
	want := []string{
		"insert into outbox\nvalues ('a');\n",
		"\nselect 1; -- it's done\r\n",
		"select 'a;\nb'';\n';\n",
		`select E'\';` + "\n" + `', '\';` + "\n",
		"select date'\\';\n",
		"select 1 as \"a;\n\";\n",
		"select 1 -- not yet;\n;\n",
		"select /* a /* b */ ;\n*/ 1; /* c */\n",
		"do $a$ begin perform $$;\n$$;\nend $a$;\n",
		"select a$b$, $1;\n",
		"select 1; select $$;\n$$;\n",
		"select '\xff';\n",
		"select 'unfinished;\n",
	}
	if got, output := enter(t, false, want...); !slices.Equal(got, want) || output != "" {
		t.Errorf("got  %q\nwant %q\noutput %q", got, want, output)
	}
}

func TestPromptShowsWhatIsOpen(t *testing.T) {
	for sql, want := range map[string]string{
		"":                     "shop=> ",
		"\n-- it's\n":          "shop=> ",
		"select 1\n":           "shop-> ",
		"select 'a\n', $$$$\n": "shop-> ",
		"select 'a'';\n":       "shop'> ",
		"select E'a\\';\n":     "shop'> ",
		"select \"e;\n":        `shop"> `,
		"do $a$ $$;\n":         "shop$> ",
		"/* /* */ ;\n":         "shop*> ",
	} {
		if got := promptAfter(sql); got != want {
			t.Errorf("after %q: got %q, want %q", sql, got, want)
		}
	}
}

func TestEmptyLineDiscardsAnUnfinishedStatement(t *testing.T) {
	const discarded = "Not executed: the statement was unfinished, and is discarded.\n"
	for _, c := range []struct {
		name             string
		terminal         bool
		pastes, executed []string
		output           string
	}{
		{"no semicolon", true, []string{"select 1\n", "\n", "select 2;\n"}, []string{"select 2;\n"}, "shop=> shop-> " + discarded + "shop=> shop=> \n"},
		{"no quote", true, []string{"select 'a;\n", "\n", "select 2;\n"}, []string{"select 2;\n"}, "shop=> shop'> " + discarded + "shop=> shop=> \n"},
		{"finished later", true, []string{"select 1\n", ";\n"}, []string{"select 1\n;\n"}, "shop=> shop-> shop=> \n"},
		{"nothing to discard", true, []string{"\n", "select 1;\n"}, []string{"\nselect 1;\n"}, "shop=> shop=> shop=> \n"},
		{"within a paste", true, []string{"select\n\n1;\n"}, []string{"select\n\n1;\n"}, "shop=> shop=> \n"},
		{"from a pipe", false, []string{"select\n", "\n", "1;\n"}, []string{"select\n\n1;\n"}, ""},
	} {
		if executed, output := enter(t, c.terminal, c.pastes...); !slices.Equal(executed, c.executed) || output != c.output {
			t.Errorf("%s: executed %q, and printed %q", c.name, executed, output)
		}
	}
}

func TestPromptIsRepeatedAfterARecord(t *testing.T) {
	var out strings.Builder
	v := newView(&out, false)
	v.showPrompt(firstPrompt)
	v.block(green, []field{{"key", "41"}})
	if want := "shop=> \nkey      41\n\nshop=> "; out.String() != want {
		t.Errorf("got %q, want %q", out.String(), want)
	}
}

func TestTruncatedLineIsNotExecuted(t *testing.T) {
	input := "select '" + strings.Repeat("x", terminalLine-9) + "\nselect 1;\n"
	if got, output := enter(t, true, input); !slices.Equal(got, []string{"select 1;\n"}) || !strings.Contains(output, "truncates") {
		t.Errorf("from a terminal: executed %.20q, and printed %q", got, output)
	}
	if got, _ := enter(t, false, input); !slices.Equal(got, []string{input}) {
		t.Errorf("from a pipe: executed %.20q", got)
	}
}

func TestPsqlCommandIsNotExecuted(t *testing.T) {
	if got, output := enter(t, false, "\\dt\nselect 1;\n"); !slices.Equal(got, []string{"select 1;\n"}) || !strings.Contains(output, "psql") {
		t.Errorf("executed %q, and printed %q", got, output)
	}
}
