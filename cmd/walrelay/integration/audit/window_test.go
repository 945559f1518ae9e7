package audit

import (
	"slices"
	"testing"

	"walrelay/cmd/walrelay/internal/reader"
	"walrelay/postgres/setup"
	"walrelay/test/integration/fixture"
)

// Large rows follow small ones, after which the window must not jump to its largest size.
func TestScanAdaptsToLargeRows(t *testing.T) {
	t.Parallel()
	f := fixture.New(t)
	f.DB.Exec(t, `INSERT INTO outbox (aggregate_type, aggregate_id, event_type, payload)
		SELECT 'Order', n, 'created', to_jsonb(repeat('x', CASE WHEN n BETWEEN 201 AND 300 THEN 900000 ELSE 1 END)) FROM generate_series(1, 2000) n`)
	outbox, err := setup.Outbox(f.Config(t).Setup())
	if err != nil {
		t.Fatal(err)
	}

	r, err := reader.Open(t.Context(), outbox)
	if err != nil {
		t.Fatal(err)
	}
	defer r.Close()

	// Only the server's limit ends a statement whose client has been interrupted.
	const limited = "current_setting('statement_timeout') <> '0'"
	var windows []int
	rows := 0
	selection := reader.Selection{Where: limited, Published: "true", AsPublished: true, OnWindow: func(size int) { windows = append(windows, size) }}
	err = r.Scan(t.Context(), selection, func(*reader.Row) error {
		rows++
		return nil
	})
	if err != nil || rows != 2000 {
		t.Fatalf("%d rows were read with a statement_timeout: %v", rows, err)
	}
	if want := []int{200, 400, 298, 596}; !slices.Equal(windows, want) {
		t.Errorf("the windows have %v rows, want %v", windows, want)
	}
}
