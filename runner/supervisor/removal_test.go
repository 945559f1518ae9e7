package supervisor

import (
	"context"
	"log/slog"
	"sync"
	"testing"

	"walrelay/config"
	"walrelay/test/harness/logcheck"
	"walrelay/test/integration/fixture"
)

// There is no watcher, so the stream is always the first to notice the drop.
func TestStreamOfARemovedTableRaisesNoAlarm(t *testing.T) {
	t.Parallel()
	f := fixture.New(t, fixture.Set("RELAY_MODE", "auto"))
	var output fixture.Log
	t.Cleanup(func() { logcheck.NoSQLErrors(t, output.String()) })
	var oid uint32
	conn := f.DB.Connect(t)
	if err := conn.QueryRow(t.Context(), "SELECT 'outbox'::regclass::oid").Scan(&oid); err != nil {
		t.Fatal(err)
	}

	g, err := NewGroup([]config.Pipeline{{Name: "a", Config: f.Config(t), TableOID: oid}}, "", slog.New(slog.NewTextHandler(&output, nil)), noLimit{})
	if err != nil {
		t.Fatal(err)
	}

	p := g.relays()[0]
	first := p.current.Load()
	ctx, stop := context.WithCancel(t.Context())
	var running sync.WaitGroup
	defer running.Wait()
	defer stop()

	running.Go(func() { _ = g.Run(ctx) }) // it reports the missing table
	fixture.Await(t, "streaming", func() bool { return p.Status().Phase == "streaming" })
	fixture.Await(t, "DROP TABLE, which can deadlock", func() bool {
		_, err := conn.Exec(ctx, "DROP TABLE outbox CASCADE")
		return err == nil
	})
	fixture.Await(t, "the relay's exit", func() bool { return p.current.Load() != first })

	for _, alarm := range []string{"WAL gap", "pipeline failed", "polling instead"} {
		logcheck.Absent(t, output.String(), alarm)
	}
}
