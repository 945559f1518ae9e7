package slot

import (
	"strings"
	"testing"

	"walrelay/test/integration/fixture"
)

func TestUnloggedPartitionIsReported(t *testing.T) {
	t.Parallel()
	const fix = "ALTER TABLE public.outbox_2001 SET LOGGED"
	f := auto(t, fixture.Partitioned())
	r := streaming(t, f)
	f.DB.Exec(t, "CREATE UNLOGGED TABLE outbox_2001 PARTITION OF outbox FOR VALUES FROM ('2001-01-01') TO ('2002-01-01')")
	doctor := fixture.Command(t, f.Environ(), "doctor", "--json")
	if code := doctor.Code(t); code != 1 {
		t.Errorf("doctor: exit code %d, want 1", code)
	}
	fixture.Contains(t, doctor.Log(), fix)
	fixture.Await(t, "the relay reports the partition", func() bool { return strings.Contains(r.Log(), fix) })
}
