package slotlifecycle

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"strings"
	"sync"
	"testing"
	"testing/synctest"

	"github.com/caarlos0/env/v11"
	"github.com/jackc/pgx/v5"
	"github.com/prometheus/client_golang/prometheus"

	"walrelay/checkpoint"
	"walrelay/delivery"
	"walrelay/outbox"
	"walrelay/postgres"
	"walrelay/postgres/leader"
	"walrelay/postgres/slot"
	"walrelay/postgres/state"
	"walrelay/postgres/table"
	"walrelay/test/pgfake"
	"walrelay/test/pgfake/memnet"
)

const slotName = "walrelay"

// rig is a Controller on a fake server that has walrelay_state.
type rig struct {
	*Controller
	memory *delivery.Memory // its Admit is that of leavingKeep
	server *pgfake.Server
	sql    *pgx.Conn
	info   table.Info
}

var withState = delivery.Session{Admission: delivery.Admission{HasState: true}}

// noRows is the policy for an empty table.
type noRows struct{}

func (noRows) ApplyExisting(context.Context, *pgx.Conn, table.Info) error { return nil }

func (noRows) Unknown(context.Context, *pgx.Conn, table.Info, bool) (publish, skip bool, err error) {
	return false, false, nil
}

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

// newRig uses the settings that logical messages require if there is a prefix, and otherwise the defaults.
func newRig(t *testing.T, prefix string) *rig {
	t.Helper()
	const address = "10.0.0.1:5432"
	network := memnet.New()
	r := &rig{server: pgfake.New(pgfake.Config{})}
	r.server.Change(func(c *pgfake.Catalog) { c.StateTable = true })
	listener, err := network.Listen("tcp", address)
	must(t, err)
	var serving sync.WaitGroup
	serving.Go(func() { _ = r.server.Serve(listener) })
	t.Cleanup(func() { r.server.Close(); serving.Wait() })

	after := checkpoint.Mark
	if prefix != "" {
		after = checkpoint.Keep
	}

	cfg, err := env.ParseAs[outbox.Config]()
	must(t, err)
	target, err := table.NewOutbox("postgres://relay@"+address+"/app?sslmode=disable", cfg, after, network.From("10.0.0.9"))
	must(t, err)
	names := slot.NewNames(slotName, slotName)
	registry := prometheus.NewRegistry()
	log := slog.New(slog.DiscardHandler)
	target.Names = names
	target.MessagePrefix = prefix
	deps := &delivery.Deps{Outbox: &target, Log: log, Guarantee: delivery.AtLeastOnce{}, Lease: new(leader.Lease),
		Tables: leavingKeep{}, DeadLetters: delivery.NewDeadLetters(delivery.DeadLetterOptions{Registry: registry, Log: log})}
	r.memory = delivery.NewMemory(deps)
	r.Controller = New(Options{Deps: deps, Leadership: r.memory.Leadership, Latest: &r.memory.Latest,
		Names: names, ExistingRows: noRows{}, Registry: registry, MaxRetainedWAL: 1 << 20, MayPoll: prefix == ""})

	r.sql, err = postgres.Connect(t.Context(), target.Database, 0)
	must(t, err)
	t.Cleanup(func() { postgres.Close(r.sql.PgConn()) })
	r.info, err = r.Inspect(t.Context(), r.sql)
	must(t, err)
	return r
}

func (r *rig) recordMessages(t *testing.T) {
	t.Helper()
	must(t, state.MessagesOf(r.deps.Outbox).Write(t.Context(), r.sql, r.info, state.Messages{Prefix: pgfake.MessagePrefix, Slot: slotName}))
}

// A replica with the default settings can reach the disk guard without starting a session, for example
// while it waits for Kafka during a rollout that enables messages.
func TestDiskGuardKeepsASlotWithMessages(t *testing.T) {
	guards := map[string]func(*Controller, context.Context) error{
		"fallback":         func(ctl *Controller, ctx context.Context) error { return ctl.Guard.Abandon(ctx) },
		"handover":         (*Controller).Prepare,
		"without the lock": func(ctl *Controller, ctx context.Context) error { return ctl.Guard.enforceIfNoLeader(ctx) },
		"periodic":         func(ctl *Controller, ctx context.Context) error { _, err := ctl.Guard.enforce(ctx); return err },
	}
	for name, guard := range guards {
		for _, messages := range []bool{false, true} {
			t.Run(fmt.Sprintf("%s/messages=%t", name, messages), func(t *testing.T) {
				synctest.Test(t, func(t *testing.T) {
					r := newRig(t, "")
					r.server.CreateSlot(slotName)
					before, _ := r.server.Slot(slotName)
					if messages {
						r.recordMessages(t)
					}
					r.server.Noise(2 << 20)
					r.server.Flush()

					err := guard(r.Controller, t.Context())
					after, exists := r.server.Slot(slotName)
					if kept := exists && after.ConfirmedFlushLSN == before.ConfirmedFlushLSN; kept != messages {
						t.Errorf("the slot is kept: %t, want %t (error: %v)", kept, messages, err)
					}
					if !messages {
						must(t, err)
					} else if refusal, ok := errors.AsType[*postgres.FatalError](err); !ok || !strings.Contains(refusal.Remedy, "REPLICATION_MESSAGE_PREFIX=outbox") {
						t.Errorf("got %v, want a refusal that names the prefix", err)
					}
				})
			})
		}
	}
}

// outbox_emit writes only to the slot that the record names. If that still named an earlier slot of the
// same name, messages could be written to a new one that is then dropped again.
func TestMessagesAreRefusedUntilANewSlotIsAdopted(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := newRig(t, pgfake.MessagePrefix)
		ctx := t.Context()
		expectSlot := func(when, want string) {
			t.Helper()
			got, err := state.MessagesOf(r.deps.Outbox).Read(ctx, r.sql, r.info)
			if err != nil || got.Prefix != pgfake.MessagePrefix || got.Slot != want {
				t.Errorf("%s, the record is %+v (%v), want the prefix and slot %q", when, got, err, want)
			}
		}

		r.recordMessages(t)
		repl, err := r.provisioner.connect(ctx)
		must(t, err)
		defer postgres.Close(repl)

		start, err := r.Start(ctx, Leader{Session: withState, SQL: r.sql, Repl: repl, Info: r.info})
		must(t, err)
		if _, exists := r.server.Slot(slotName); !exists {
			t.Fatal("no slot was created")
		}
		expectSlot("after the creation", "")

		_, _, err = start.Adopt(ctx, 1)
		must(t, err)
		expectSlot("after the adoption", slotName)
	})
}
