package relay

import (
	"fmt"
	"strings"
	"testing"

	"github.com/jackc/pgx/v5/pgconn"

	"walrelay/decoder"
	"walrelay/delivery"
)

func TestSlotDropIsAdvisedOnlyForAnErrorInTheWAL(t *testing.T) {
	const cost = "that loses events"
	statement := func(code string) error { return fmt.Errorf("write the slot record: %w", &pgconn.PgError{Code: code}) }
	stream := func(code string) error { return &delivery.StreamError{Err: &pgconn.PgError{Code: code}} }
	memory := func(version int, code, message string) error {
		return &delivery.StreamError{Err: &pgconn.PgError{Code: code, Message: message}, Version: version}
	}
	largeRow := &delivery.StreamError{Version: 160009, Err: &pgconn.PgError{Code: "XX000", Message: "invalid memory alloc request size 1080000003",
		Where: `slot "walrelay", output plugin "pgoutput", in the change callback, associated LSN 0/1B2F5A8`}}
	for name, c := range map[string]struct {
		err  error
		want string
	}{
		"missing privilege":           {statement("42501"), "migrate role"},
		"missing privilege to stream": {stream("42501"), "migrate role"},
		"failing trigger":             {statement("P0001"), "doctor"},
		"corrupt table":               {statement("XX001"), "doctor"},
		"corrupt WAL":                 {stream("XX000"), "slot drop"},
		"out of memory":               {memory(160010, "53200", "out of memory"), "more memory"},
		"out of memory by a bug":      {memory(160009, "53200", "out of memory"), "upgrade"},
		"allocation by a bug":         {memory(160009, "XX000", "invalid memory alloc request size 1585837200"), "upgrade"},
		"corrupt WAL beside that bug": {memory(160009, "XX000", "could not map filenode"), "slot drop"},
		"large row beside that bug":   {largeRow, "slot drop"},
		"malformed stream":            {fmt.Errorf("decode: %w", &decoder.MalformedError{Kind: 'b'}), "slot drop"},
	} {
		got := adviseOnStuck(c.err, "", cost)
		drops := c.want == "slot drop"
		if !strings.Contains(got, c.want) || strings.Contains(got, "slot drop") != drops || strings.Contains(got, cost) != drops {
			t.Errorf("%s: got %q, want %q", name, got, c.want)
		}
	}
}
