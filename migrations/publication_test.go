package migrations

import (
	"fmt"
	"strings"
	"testing"
)

func TestUpReusesThePublicationOfADroppedSchema(t *testing.T) {
	conn := database(t).Connect(t)
	o := defaults(t)
	for range 2 {
		exec(t, conn, `drop schema public cascade; create schema public`)
		up(t, conn, o, "applied-now applied-now applied-now applied-now applied-now applied-now")
		up(t, conn, o, "applied applied applied applied applied applied")
	}

	exec(t, conn, `alter publication walrelay drop table outbox`)
	if _, err := Up(t.Context(), conn, o); !strings.Contains(fmt.Sprint(err), "does not include public.outbox") {
		t.Errorf("after removing the table from the publication: got %v", err)
	}
}

func TestUpAddsARecreatedTableToItsPublication(t *testing.T) {
	conn := database(t).Connect(t)
	o := defaults(t)
	mustUp(t, conn, o)

	const swap = `create table fresh (like outbox including all); drop table outbox; alter table fresh rename to outbox`
	for recreate, want := range map[string]string{
		`drop table outbox`: "applied-now applied-now applied applied applied applied",
		swap:                "applied applied-now applied applied applied applied",
	} {
		exec(t, conn, recreate)
		if notes := fmt.Sprint(up(t, conn, o, want)[1].Notes); !strings.Contains(notes, "recreated") {
			t.Errorf("%s: notes: %s", recreate, notes)
		}
		expect(t, conn, `select tablename from pg_publication_tables`, "outbox")
		up(t, conn, o, allApplied)
	}

	// A publication that still has a table may serve another purpose.
	exec(t, conn, `create table orders (id int); alter publication walrelay add table orders; drop table outbox`)
	if _, err := Up(t.Context(), conn, o); !strings.Contains(fmt.Sprint(err), "does not include public.outbox") {
		t.Errorf("with another table in the publication: got %v", err)
	}
}
