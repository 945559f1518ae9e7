package platforms

import (
	"fmt"
	"slices"
	"testing"

	"walrelay/test/harness"
)

// oldestAndNewest runs the test on the first and last major versions of this run.
func oldestAndNewest(t *testing.T, test func(t *testing.T, s *harness.Server)) {
	t.Helper()
	t.Parallel()
	majors, err := harness.Majors(t.Context())
	if err != nil {
		t.Fatal(err)
	}
	if len(majors) == 0 {
		harness.Skip(t, t.Name(), "no PostgreSQL is installed")
	}
	for _, major := range slices.Compact([]int{majors[0], majors[len(majors)-1]}) {
		t.Run(fmt.Sprintf("postgres-%d", major), func(t *testing.T) {
			t.Parallel()
			test(t, harness.Postgres(t, harness.Major(major)))
		})
	}
}
