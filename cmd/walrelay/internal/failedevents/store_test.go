package failedevents

import (
	"strings"
	"testing"

	"github.com/jackc/pgerrcode"
	"github.com/jackc/pgx/v5/pgconn"

	"walrelay/outbox"
)

// The role in DATABASE_URL usually does not own the inbox, and so cannot upgrade it.
func TestUpgradeAdviceNamesTheOwner(t *testing.T) {
	s := store{inbox: outbox.Table{Schema: "billing", Name: "inbox"}}
	got := s.explain(t.Context(), &pgconn.PgError{Code: pgerrcode.UndefinedFunction}).Error()
	if !strings.Contains(got, `walrelay migrate inbox --table billing.inbox | psql "$OWNER"`) || strings.Contains(got, "DATABASE_URL") {
		t.Error(got)
	}
}
