package monitor

import (
	"errors"
	"fmt"
	"testing"
	"time"

	"github.com/jackc/pgx/v5/pgconn"
)

// A failed sample must not suspend the metrics for minutes.
func TestSampleDelay(t *testing.T) {
	const took = 26 * time.Second
	for name, c := range map[string]struct {
		err  error
		want time.Duration
	}{
		"success":           {nil, maxSampleDelay},
		"connection reset":  {errors.New("read tcp: connection reset by peer"), 0},
		"server restart":    {fmt.Errorf("count: %w", &pgconn.PgError{Code: "57P01"}), 0},
		"lock timeout":      {fmt.Errorf("count: %w", &pgconn.PgError{Code: "55P03"}), 0},
		"statement timeout": {fmt.Errorf("count: %w", &pgconn.PgError{Code: "57014"}), maxSampleDelay},
	} {
		if got := sampleDelay(took, c.err); got != c.want {
			t.Errorf("%s: delay %v, want %v", name, got, c.want)
		}
	}
}
