package histories

import (
	"os"
	"regexp"
	"strings"
	"testing"

	"walrelay/test/integration/fixture"
)

var (
	sqlBlock   = regexp.MustCompile("(?s)```sql(.*?)```")
	exampleLSN = regexp.MustCompile(`0/[0-9A-F]+`)
)

// documentedSQL returns the SQL blocks of a section of the manual.
func documentedSQL(t *testing.T, heading string) []string {
	page, err := os.ReadFile("../../../docs/operate/migrations.md")
	if err != nil {
		t.Fatal(err)
	}
	_, section, _ := strings.Cut(string(page), "# "+heading+"\n")
	section, _, _ = strings.Cut(section, "\n#")

	var blocks []string
	for _, match := range sqlBlock.FindAllStringSubmatch(section, -1) {
		blocks = append(blocks, match[1])
	}
	if len(blocks) == 0 {
		t.Fatalf("the section %q has no SQL", heading)
	}
	return blocks
}

func (w *world) awaitSlotsAsDocumented() {
	queries := documentedSQL(w.t, "Has a slot caught up?")
	lagging := exampleLSN.ReplaceAllString(queries[1], w.DB.Text(w.t, queries[0]))
	w.awaitNone("(" + strings.Trim(lagging, ";\n") + ") lagging")
}

// With a backlog, each of these migrations needs a repair or causes a duplicate. With the procedure, none may.
func TestDocumentedProcedure(t *testing.T) {
	cases := []struct {
		name     string
		settings string
		migrate  func(*world)
	}{
		{"the example", "orm wal mark exactly-once Europe/Berlin", func(w *world) {
			w.exec(documentedSQL(w.t, "The procedure for other changes")[0])
			w.table.columns[payload].setName("body")
		}},
		{"replaced columns", "status wal delete at-least-once UTC", func(w *world) {
			for _, name := range []string{"id-uuid", "rename-id"} {
				w.exec(strings.Replace(w.migrate(name), "outbox", "outbox_dead_letter", 1))
			}
			w.do("@drop-spare", "@replace-key", "@swap-payload", "@enum-rename", "@relabel-status")
			w.table.formerStatus = ""
		}},
	}

	for _, c := range cases {
		t.Run(c.name, func(t *testing.T) {
			t.Parallel()
			w := newWorld(t, parseHistory(t, c.settings))
			w.do("pause", "insert:a", "transient:a", "sync")

			w.Walrelay(t, 0, "resume", "--topic", w.topic)
			w.awaitSlotsAsDocumented()
			fixture.Contains(t, w.Walrelay(t, 0, "dead-letter", "list"), "is empty")
			w.stop()

			c.migrate(w)
			w.set(w.table.settings())
			w.Walrelay(t, 0, "migrate", "up")
			w.Grant(t)
			w.Walrelay(t, 0, "doctor")

			w.do("start", "insert:a", "poison:a", "transient:a", "sync", "raise-limit")
			w.Walrelay(t, 0, "dead-letter", "retry")
			w.check()
		})
	}
}

func TestDocumentedRenameOfAStatus(t *testing.T) {
	w := newWorld(t, parseHistory(t, "status wal keep at-least-once UTC"))
	w.do("sync", "stop", "@status-enum", "insert:a")

	w.exec(documentedSQL(t, "Renaming a status")[0])
	w.Setenv("OUTBOX_PENDING", "status=PENDING,status=NEW")
	w.do("insert:a", "start")
	w.awaitSlotsAsDocumented()

	w.Setenv("OUTBOX_PENDING", "status=PENDING")
	w.do("stop", "insert:a", "start", "sync")
	w.Walrelay(t, 0, "doctor")
	w.check()
}
