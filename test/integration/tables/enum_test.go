package tables

import (
	"os"
	"regexp"
	"testing"

	"walrelay/test/integration/fixture"
)

// The dead-letter table has an enum column, as earlier releases created it. It is converted, and the enum is replaced, while a relay runs.
func TestServiceReplacesAnEnumOfWaitingDeadLetters(t *testing.T) {
	t.Parallel()
	for _, release := range []string{"current", fixture.LastEnumRelease} {
		t.Run(release, func(t *testing.T) {
			program := fixture.Build(t)
			if release != "current" {
				program = fixture.Release(t, release)
			}

			o := newMarkOutbox(t, uuidColumn, "; CREATE TYPE state AS ENUM ('NEW', 'SENT'); ALTER TABLE outbox ADD status state",
				"RELAY_AFTER_PUBLISH=mark", "OUTBOX_PENDING=status=NEW", "OUTBOX_PUBLISHED=status=SENT")
			o.exec("DROP TABLE outbox_dead_letter")
			o.expectExitCode(0, fixture.Program(t, program, o.Environ(), "migrate", "up"))
			if release == "current" {
				o.exec("ALTER TABLE outbox_dead_letter ALTER status TYPE state USING status::state")
			}

			o.Grant(t)
			start := func() *fixture.Binary {
				return fixture.Program(t, program, append(o.Environ(), "DATABASE_URL="+o.role), "run").Ready(t)
			}

			deadLetter := func(n string) {
				o.exec("INSERT INTO outbox (payload, status, topic) VALUES ('" + n + "', 'NEW', 'not a topic')")
				o.await(n, "SELECT count(*) FROM outbox_dead_letter WHERE status::text = 'NEW'")
			}
			relay := start()
			deadLetter("1")

			output := o.expectExitCode(0, fixture.Command(t, append(o.Environ(), "DATABASE_URL="+o.role), "doctor"))
			statement := regexp.MustCompile(`ALTER TABLE .* TYPE text .*;`).FindString(output)
			if statement == "" {
				t.Fatalf("doctor prints no conversion:\n%s", output)
			}
			o.exec(statement)
			lacks(t, o.command(0, "doctor"), "TYPE text")
			deadLetter("2")

			o.exec(`ALTER TYPE state RENAME TO former; CREATE TYPE state AS ENUM ('NEW', 'SENT', 'FAILED');
				ALTER TABLE outbox ALTER status TYPE state USING status::text::state; DROP TYPE former`)
			deadLetter("3")
			relay.Stop(t)

			// The dead letters keep a status that no longer exists.
			o.exec("ALTER TYPE state RENAME VALUE 'NEW' TO 'PENDING'; UPDATE outbox_dead_letter SET topic = NULL")
			o.set("OUTBOX_PENDING=status=PENDING")
			start()
			o.command(0, "dead-letter", "retry")
			o.expect(1, 2, 3)
		})
	}
}

// PostgreSQL cannot convert the condition of the index of pending rows along with the column.
func TestDocumentedChangeOfAnIndexedStatusColumn(t *testing.T) {
	o := newStatusOutbox(t)
	o.expectEvents(o.relay(), []int{1})

	page, err := os.ReadFile("../../../docs/operate/migrations.md")
	if err != nil {
		t.Fatal(err)
	}
	block := regexp.MustCompile("(?s)### Changing a status column.*?```sql(.*?)```").FindSubmatch(page)
	if block == nil {
		t.Fatal("the section has no SQL")
	}

	o.exec("CREATE TYPE outbox_status AS ENUM ('NEW', 'SENT');" + string(block[1]))
	o.command(0, "migrate", "mark")
	o.await("1", "SELECT count(*) FROM pg_indexes WHERE tablename = 'outbox' AND indexdef ~ 'NEW'")

	o.insert(2, 2)
	o.expectEvents(o.relay(), []int{1, 2})
}
