package pgfake_test

import (
	"context"
	"fmt"
	"testing"

	"github.com/jackc/pglogrepl"

	"walrelay/test/pgfake"
)

func TestHistoryRecordsSkips(t *testing.T) {
	const storeKeep = `/* walrelay:settings-write */ SELECT 'outbox', 1, 1, system_identifier, '{"after_publish": "keep"}'`
	drop := func(r *rig, name string) {
		if err := pglogrepl.DropReplicationSlot(context.Background(), r.replication(), name, pglogrepl.DropReplicationSlotOptions{}); err != nil {
			r.t.Fatal(err)
		}
	}

	for name, c := range map[string]struct {
		do   func(*rig)
		want string
	}{
		"drop":         {func(r *rig) { drop(r, "s") }, "10.0.0.9 s keep=false unused=false;"},
		"operator":     {func(r *rig) { r.srv.DropSlot("s") }, ""},
		"invalid slot": {func(r *rig) { r.srv.InvalidateSlot("s", "wal_removed"); drop(r, "s") }, ""},
		"stored keep":  {func(r *rig) { r.exec(storeKeep); drop(r, "s") }, "10.0.0.9 s keep=true unused=false;"},
		"own new slot": {func(r *rig) {
			if _, err := pglogrepl.CreateReplicationSlot(r.t.Context(), r.replication(), "own", "pgoutput", pglogrepl.CreateReplicationSlotOptions{}); err != nil {
				r.t.Fatal(err)
			}
			drop(r, "own")
		}, "10.0.0.9 own keep=false unused=true;"},
		"advance": {func(r *rig) {
			if _, err := r.sql().Exec(context.Background(), "/* walrelay:advance */ SELECT $1, $2", "s", r.srv.Commit(row("a")).End.String()); err != nil {
				r.t.Fatal(err)
			}
		}, "10.0.0.9 s keep=false unused=false;"},
	} {
		t.Run(name, func(t *testing.T) {
			bubble(t, pgfake.Config{StoresSettings: true}, func(r *rig) {
				c.do(r)
				got := ""
				for _, s := range r.srv.History().Skips {
					got += fmt.Sprintf("%s %s keep=%v unused=%v;", s.Process, s.Slot, s.StoredKeep, s.Unused)
				}
				if got != c.want {
					r.t.Errorf("got %q, want %q", got, c.want)
				}
			})
		})
	}
}
