package supervisor

import (
	"context"
	"log/slog"
	"os"
	"strings"
	"sync"
	"sync/atomic"
	"testing"

	"walrelay/config"
	"walrelay/test/harness/logcheck"
	"walrelay/test/integration/fixture"
)

func TestMain(m *testing.M) { os.Exit(fixture.Run(m)) }

func TestPanicRestartsOnlyItsPipeline(t *testing.T) {
	a := fixture.New(t)
	b := fixture.New(t, fixture.Set("RELAY_MODE", "polling"))
	var panicked atomic.Bool
	var output fixture.Log
	t.Cleanup(func() { logcheck.NoSQLErrors(t, output.String()) })
	log := slog.New(slog.NewTextHandler(&output, &slog.HandlerOptions{ReplaceAttr: func(_ []string, attr slog.Attr) slog.Attr {
		if strings.HasPrefix(attr.Value.String(), "creating slot") && !panicked.Swap(true) {
			panic("injected")
		}
		return attr
	}}))

	g, err := NewGroup([]config.Pipeline{{Name: "a", Config: a.Config(t)}, {Name: "b", Config: b.Config(t)}}, "", log, noLimit{})
	if err != nil {
		t.Fatal(err)
	}

	bystander := g.relays()[1].current.Load()
	ctx, stop := context.WithCancel(t.Context())
	var running sync.WaitGroup
	defer running.Wait()
	defer stop()

	running.Go(func() {
		if err := g.Run(ctx); err != nil {
			t.Error(err)
		}
	})
	fixture.Await(t, "the failure", func() bool {
		return strings.Contains(output.String(), `msg="pipeline failed" pipeline=a error="panic: injected`)
	})

	for _, f := range []*fixture.Fixture{a, b} {
		fixture.Commit(t, f.Writer(t), fixture.Order("1"))
		f.Settled(t)
	}
	if g.relays()[1].current.Load() != bystander {
		t.Error("pipeline b was restarted too")
	}
}

func TestLoggedCommandsNameThePipeline(t *testing.T) {
	t.Parallel()
	f := fixture.New(t, fixture.Set("RELAY_MODE", "polling"))
	f.Setenv("OUTBOX_TABLE", "missing")
	var output fixture.Log
	t.Cleanup(func() { logcheck.NoSQLErrors(t, output.String()) })
	g, err := NewGroup([]config.Pipeline{{Name: "a;b", Config: f.Config(t)}}, "", slog.New(slog.NewTextHandler(&output, nil)), noLimit{})
	if err != nil {
		t.Fatal(err)
	}

	var running sync.WaitGroup
	t.Cleanup(running.Wait)
	running.Go(func() { _ = g.Run(t.Context()) }) // it reports the missing table
	fixture.Await(t, "the advice", func() bool { return strings.Contains(output.String(), "run walrelay --pipeline 'a;b' migrate up") })
}

// noLimit leaves the memory limit of the test alone.
type noLimit struct{}

func (noLimit) Resize(config.Usage) {}
func (noLimit) AddTopics(_, _ int)  {}
