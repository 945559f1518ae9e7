package tables

import (
	"regexp"
	"testing"
)

// The type and the label need quoting.
func TestUnknownPendingLabelCanBeAddedAsPrinted(t *testing.T) {
	o := newMarkOutbox(t, uuidColumn, `; CREATE TYPE "State" AS ENUM ('it''s new', 'SENT');
		ALTER TABLE outbox ADD status "State" DEFAULT 'it''s new'`, "OUTBOX_PENDING=status=it's new")
	o.stream().Stop(t)
	o.insert(1, 1)
	o.exec(`ALTER TYPE "State" RENAME VALUE 'it''s new' TO 'PENDING'`)
	o.insert(2, 2)

	output := o.expectExitCode(1, o.startRelay())
	statement := regexp.MustCompile(`ALTER TYPE .*;`).FindString(output)
	if statement == "" {
		t.Fatalf("the relay prints no statement:\n%s", output)
	}
	containsWords(t, o.command(1, "doctor"), statement, "list both", "until every slot has caught up")

	o.set("OUTBOX_PENDING=id=NEW") // not an enum
	lacks(t, o.command(1, "doctor"), "ADD VALUE")

	o.exec(statement)
	o.set("OUTBOX_PENDING=status=PENDING,status=it's new")
	o.stream()
	o.expect(1, 2)
}
