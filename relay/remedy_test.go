package relay

import (
	"fmt"
	"strings"
	"testing"

	"github.com/jackc/pgx/v5/pgconn"

	"walrelay/decoder"
	"walrelay/internal/engine/delivery"
)

func TestSlotDropIsAdvisedOnlyForAnErrorInTheWAL(t *testing.T) {
	const cost = "that loses events"
	statement := func(code string) error { return fmt.Errorf("write the slot record: %w", &pgconn.PgError{Code: code}) }
	stream := func(code string) error { return &delivery.StreamError{Err: &pgconn.PgError{Code: code}} }
	for name, c := range map[string]struct {
		err  error
		want string
	}{
		"missing privilege":           {statement("42501"), "migrate role"},
		"missing privilege to stream": {stream("42501"), "migrate role"},
		"failing trigger":             {statement("P0001"), "doctor"},
		"corrupt table":               {statement("XX001"), "doctor"},
		"corrupt WAL":                 {stream("XX000"), "slot drop"},
		"malformed stream":            {fmt.Errorf("decode: %w", &decoder.MalformedError{Kind: 'b'}), "slot drop"},
	} {
		got := adviseOnStuck(c.err, "", cost)
		drops := c.want == "slot drop"
		if !strings.Contains(got, c.want) || strings.Contains(got, "slot drop") != drops || strings.Contains(got, cost) != drops {
			t.Errorf("%s: got %q, want %q", name, got, c.want)
		}
	}
}
