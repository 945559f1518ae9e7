package postgres

import (
	"errors"
	"strings"
	"testing"

	"github.com/jackc/pgerrcode"
	"github.com/jackc/pgx/v5/pgconn"
)

func TestParseVersion(t *testing.T) {
	for text, want := range map[string]int{"14.1": 140001, "16.8 (Debian 16.8-1.pgdg120+1)": 160008, "19beta1": 190000, "": 0} {
		if got := parseVersion(text); got != want {
			t.Errorf("%q: got %d, want %d", text, got, want)
		}
	}
}

func TestOnlyTheFirstReleasesExplainASyntaxError(t *testing.T) {
	syntax := &pgconn.PgError{Code: pgerrcode.SyntaxError}
	for version, explained := range map[int]bool{140000: true, 140001: true, 140002: false, 150000: false, 0: false} {
		err := explainRejectedSQL(version, syntax)
		if errors.As(err, new(*ModeError)) != explained || strings.Contains(err.Error(), "14.2") != explained {
			t.Errorf("version %d: %v", version, err)
		}
	}

	if denied := (&pgconn.PgError{Code: pgerrcode.InsufficientPrivilege}); explainRejectedSQL(140001, denied) != error(denied) {
		t.Error("another error is blamed on the release")
	}
}
