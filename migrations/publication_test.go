package migrations

import (
	"fmt"
	"strings"
	"testing"
)

func TestUpReusesThePublicationOfADroppedSchema(t *testing.T) {
	conn, o := database(t).Connect(t), defaults(t)
	for range 2 {
		exec(t, conn, `drop schema public cascade; create schema public`)
		up(t, conn, o, "applied! applied! applied! applied! applied!")
		up(t, conn, o, "applied applied applied applied applied")
	}
	exec(t, conn, `alter publication walrelay drop table outbox`)
	if _, err := Up(t.Context(), conn, o); !strings.Contains(fmt.Sprint(err), "does not include public.outbox") {
		t.Errorf("after removing the table from the publication: got %v", err)
	}
}
