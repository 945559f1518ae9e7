package pipeline

import (
	"bytes"
	"context"
	"log/slog"
	"os"
	"strings"
	"sync"
	"sync/atomic"
	"testing"

	"walrelay/internal/app/config"
	"walrelay/internal/base/size"
	"walrelay/test/integration/fixture"
)

func TestMain(m *testing.M) { os.Exit(fixture.Run(m)) }

func TestPanicRestartsOnlyItsPipeline(t *testing.T) {
	a, b := fixture.New(t), fixture.New(t, fixture.Set("RELAY_MODE", "polling"))
	var panicked atomic.Bool
	var output fixture.Log
	log := slog.New(slog.NewTextHandler(&output, &slog.HandlerOptions{ReplaceAttr: func(_ []string, attr slog.Attr) slog.Attr {
		if strings.HasPrefix(attr.Value.String(), "creating slot") && !panicked.Swap(true) {
			panic("injected")
		}
		return attr
	}}))
	g, err := NewGroup([]config.Pipeline{{Name: "a", Config: a.Config(t)}, {Name: "b", Config: b.Config(t)}}, "", log, func(size.Bytes) {})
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
	var out bytes.Buffer
	log := slog.New(hintHandler{slog.NewTextHandler(&out, nil), "a;b.outbox"}).With("shard", 1)
	log.Warn("lost", "remedy", "run walrelay slot drop and start walrelay again")
	if want := "run walrelay --pipeline 'a;b.outbox' slot drop and start walrelay again"; !strings.Contains(out.String(), want) {
		t.Errorf("got %s, want %s", &out, want)
	}
}
