package deadletter_test

import (
	"fmt"
	"log/slog"
	"strconv"
	"strings"
	"testing"

	"github.com/jackc/pglogrepl"
	"github.com/jackc/pgx/v5"

	"walrelay/checkpoint"
	"walrelay/outbox"
	"walrelay/postgres"
	"walrelay/postgres/deadletter"
	"walrelay/postgres/settle"
	"walrelay/postgres/state"
)

// These tests cover what a session reads from the dead letters before it publishes.

func at(lsn pglogrepl.LSN) outbox.Position { return outbox.Position{Timeline: 1, LSN: lsn} }

func positioned(p outbox.Position) string { return fmt.Sprintf("letter_position = '%v'", p) }

func (r *rig) blockedKeys(t *testing.T) (keys settle.BlockedKeys, unknown int) {
	t.Helper()
	keys, unknown, err := r.store.BlockedKeys(t.Context(), r.Conn, r.schema, r.survey(t), []string{"diverted"}, 100)
	must(t, err)
	return keys, unknown
}

func TestBlockedKeys(t *testing.T) {
	r := newRig(t, plainOutbox)
	examples := []example{
		{want: "t"},
		{deadLetter: behind, want: "t"},
		{deadLetter: retry, want: "t"},
		{deadLetter: done},
		{deadLetter: paused},
		{deadLetter: "letter_topic = 'diverted'"},
		{deadLetter: noTopic, want: "t diverted"},
		{deadLetter: and(noTopic, paused), want: "t diverted"},
		{deadLetter: noKey},
	}
	r.check(t, examples, func() results {
		keys, _ := r.blockedKeys(t)
		got := results{}
		for n := 1; n <= len(examples); n++ {
			for _, topic := range []string{"t", "diverted"} {
				if keys.Blocks(topic, []byte(strconv.Itoa(n)), at(1)) {
					got[n] = strings.TrimSpace(got[n] + " " + topic)
				}
			}
		}
		return got
	})

	t.Run("position", func(t *testing.T) {
		r.fill(t, 1, example{deadLetter: positioned(at(20))})
		keys, _ := r.blockedKeys(t)
		if keys.Blocks("t", []byte("1"), at(10)) || !keys.Blocks("t", []byte("1"), at(30)) {
			t.Error("the key is not blocked from the position of its dead letter on")
		}
	})

	// An unknown key stands for the later keys of its topic, unless it is about to be published.
	t.Run("unknown key", func(t *testing.T) {
		for deadLetter, want := range map[string]int{unknownKey: 1, and(unknownKey, retry): 2, and(unknownKey, behind): 2} {
			r.fill(t, 1, example{deadLetter: and(deadLetter, positioned(at(20)))}, example{deadLetter: positioned(at(10))})
			keys, unknown := r.blockedKeys(t)
			if keys.Len() != want || unknown != 1 || !keys.Blocks("t", []byte("new"), at(30)) || keys.Blocks("other", []byte("new"), at(30)) {
				t.Errorf("{%s} gives %d keys and %d topics, want %d keys and all of topic t", deadLetter, keys.Len(), unknown, want)
			}
		}
	})
}

func found[V any](rows map[checkpoint.Row]V) results {
	got := results{}
	for row := range rows {
		n, _ := strconv.Atoi(row.ID())
		got[n] = "found"
	}
	return got
}

func TestRowsThatASessionSkips(t *testing.T) {
	r := newRig(t, plainOutbox)
	t.Run("completed", func(t *testing.T) {
		r.check(t, []example{{}, {deadLetter: retry}, {deadLetter: done, want: "found"}, {deadLetter: discard, want: "found"}}, func() results {
			rows, _, err := r.store.Completed(t.Context(), r.Conn, r.schema, r.survey(t))
			must(t, err)
			return found(rows)
		})
	})

	t.Run("unblocking", func(t *testing.T) {
		for blocksKeys, withKey := range map[bool]string{true: "", false: "found"} {
			r.check(t, []example{{want: withKey}, {deadLetter: noKey, want: "found"}, {deadLetter: and(noKey, done)}, {deadLetter: and(noKey, paused)}}, func() results {
				rows, _, err := r.store.Unblocking(t.Context(), r.Conn, r.schema, r.survey(t), blocksKeys)
				must(t, err)
				return found(rows)
			})
		}
	})

	t.Run("replay", func(t *testing.T) {
		unpublished, err := r.store.UnpublishedSQL(t.Context(), r.Conn, r.Info)
		must(t, err)
		r.check(t, []example{
			{row: marked, want: "skipped"},
			{row: marked, deadLetter: and(done, discard), want: "skipped"},
			{row: marked, deadLetter: done},
			{row: and(marked, "id = 99")},
			{row: and(marked, "event_id = gen_random_uuid()")},
		}, func() results {
			return r.read(t, "/* walrelay:replay */ SELECT aggregate_id, 'skipped' FROM outbox t WHERE "+unpublished)
		})
	})

	t.Run("relay that halts", func(t *testing.T) {
		for deadLetter, refused := range map[string]bool{behind: true, retry: true, done: false, discard: false} {
			r.fill(t, 1, example{deadLetter: deadLetter})
			if _, err := r.store.CheckUnused(t.Context(), r.Conn, ""); (err != nil) != refused {
				t.Errorf("{%s} gives the error %v, want a refusal: %t", deadLetter, err, refused)
			}
		}
	})
}

func TestRoutes(t *testing.T) {
	r := newRig(t, plainOutbox)
	ctx := t.Context()
	changed := func(after, since, last int64) string {
		t.Helper()
		condition := strings.ReplaceAll(r.store.ChangedSQL(), "$5", "$1")
		sql := "/* walrelay:changed */ SELECT id::text FROM public.outbox_dead_letter l WHERE " + condition + " ORDER BY letter"
		ids, err := postgres.Collect(postgres.Prepared(ctx, r.Conn, sql, []int64{after, since, last}), pgx.RowTo[string])
		must(t, err)
		return strings.Join(ids, " ")
	}

	r.fill(t, 1, example{}, example{}, example{deadLetter: done}, example{deadLetter: unknownKey}, example{})
	if got := changed(1, 0, 4); got != "2 4" {
		t.Errorf("the open dead letters after 1 and up to 4 are %q", got)
	}

	routes := []deadletter.Route{{DeadLetter: 1, KeyUnknown: true}, {DeadLetter: 4, Topic: "new", Key: []byte("known")}}
	must(t, r.store.UpdateRoutes(ctx, r.Conn, routes))
	r.Expect(t, "SELECT concat_ws('/', letter_topic, letter_key, letter_rest -> 'key_unknown') FROM outbox_dead_letter ORDER BY letter",
		"true t/2 t/3 new/known t/5")

	since, err := strconv.ParseInt(r.List(t, "SELECT xmin FROM outbox_dead_letter WHERE letter = 1"), 10, 64)
	must(t, err)
	if got := changed(0, since, 5); got != "1 4" {
		t.Errorf("the dead letters that have changed since the horizon are %q, want 1 4", got)
	}
}

func TestPositions(t *testing.T) {
	r := newRig(t, plainOutbox)
	ctx := t.Context()
	valid := positioned(at(16))
	beyondWAL := positioned(at(1 << 60))
	must(t, state.PhaseOf(r.Outbox).Write(ctx, r.Conn.PgConn(), r.Info, state.State{Phase: state.Streaming}))
	_, err := state.ProgressOf(r.Outbox).Claim(ctx, r.Conn.PgConn(), r.Info, state.Progress{}, "stream")
	must(t, err)

	t.Run("last", func(t *testing.T) {
		for newest, want := range map[string]pglogrepl.LSN{
			valid:            16,
			and(valid, done): 16,
			behind:           0, // polled
			and(valid, "letter_held_at = now() - interval '1 hour'"): 0,
			and(valid, "letter_held_at = now() + interval '1 hour'"): 0,
		} {
			r.fill(t, 1, example{deadLetter: positioned(at(8))}, example{deadLetter: newest})
			if got, err := r.store.LastPosition(ctx, r.Conn, true, 0); err != nil || got.LSN != want {
				t.Errorf("{%s} gives %v, %v; want %v", newest, got.LSN, err, want)
			}
		}
	})

	const keptSQL = "CASE WHEN letter_position IS NOT NULL THEN 'kept' END"
	t.Run("beyond the WAL", func(t *testing.T) {
		check := func() results {
			must(t, r.store.CheckLastPosition(ctx, r.Conn, slog.New(slog.DiscardHandler)))
			return r.deadLetters(t, keptSQL)
		}
		r.check(t, []example{{deadLetter: beyondWAL}, {deadLetter: valid, want: "kept"}, {deadLetter: beyondWAL}}, check)
		r.check(t, []example{{deadLetter: beyondWAL, want: "kept"}, {deadLetter: valid, want: "kept"}}, check)
	})

	t.Run("after a move", func(t *testing.T) {
		r.Exec(t, "UPDATE walrelay_state SET system_id = 1")
		r.check(t, []example{
			{deadLetter: valid},
			{deadLetter: and(valid, done), want: "kept"},
			{deadLetter: and(valid, paused), want: "kept"},
			{deadLetter: positioned(outbox.Position{Timeline: state.Moves(1).Timeline(1), LSN: 16}), want: "kept"},
			{deadLetter: and(beyondWAL, done)},
		}, func() results {
			must(t, r.store.RepairAfterMove(ctx, r.Conn, r.Info, r.survey(t)))
			return r.deadLetters(t, keptSQL)
		})
	})
}
