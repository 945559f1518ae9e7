package deadletter_test

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"

	"github.com/jackc/pgx/v5"

	"walrelay/postgres"
	"walrelay/postgres/deadletter"
)

// deadLetter is a dead letter of the model. An empty string stands for NULL.
type deadLetter struct {
	topic, key, reason, request string
	done, keyUnknown            bool
}

// blocks reports whether dl blocks a later dead letter l.
func (dl deadLetter) blocks(l deadLetter) bool {
	waitsForOperator := !dl.done && dl.reason == "poison" && dl.request != "retry"
	sameTopic := dl.topic == "" || l.topic == "" || dl.topic == l.topic
	sameKey := l.key != "" && (dl.keyUnknown || dl.key == l.key)
	return waitsForOperator && sameTopic && sameKey
}

// publishable is the rule that PublishableSQL implements. It returns indexes of all, which is sorted by age.
func publishable(all []deadLetter, blockKeys bool) (indexes []int) {
	for i, l := range all {
		queued := !l.done && (l.reason != "poison" || l.request == "retry")
		blocked := blockKeys && slices.ContainsFunc(all[:i], func(e deadLetter) bool { return e.blocks(l) })
		if queued && !blocked && l.request != "discard" && l.topic != pausedTopic {
			indexes = append(indexes, i)
		}
	}
	return indexes
}

const pausedTopic = "paused"

// crowd has more blockers of the key, on a topic of their own, than the search for one row examines.
func crowd(key string) []deadLetter {
	return slices.Repeat([]deadLetter{{topic: "crowded", key: key, reason: "poison"}}, 20)
}

// drawDeadLetters uses few topics and keys, so that they meet. Some have the names that the map of blockers uses for NULL.
func drawDeadLetters(random *rand.Rand) (all []deadLetter) {
	pick := func(from ...string) string { return from[random.IntN(len(from))] }
	long := strings.Repeat("k", 70)
	keys := []string{"unknown", long + "1", long + "2"}
	usual := pick(keys...)
	if random.IntN(2) == 0 {
		all = crowd(usual)
	}

	for range 12 {
		l := deadLetter{
			topic:   pick("any", "any", "none", "none", pausedTopic, ""),
			key:     pick(usual, usual, pick(keys...), ""),
			reason:  pick("poison", "poison", "behind", "paused"),
			request: pick("", "", "", "retry", "discard"),
			done:    random.IntN(8) == 0,
		}
		l.keyUnknown = l.key == "" && random.IntN(2) == 0
		all = append(all, l)
	}
	return all
}

// insert replaces the dead letters. Each has its index as its id, and their numbers span several ranges.
func (r *rig) insert(t *testing.T, all []deadLetter) {
	t.Helper()
	var rows []string
	for i, l := range all {
		rows = append(rows, fmt.Sprintf("(%d, '%s', '%s', '%s', '%s', %t, %t)", i, l.topic, l.key, l.reason, l.request, l.done, l.keyUnknown))
	}

	r.Exec(t, fmt.Sprintf(`DELETE FROM outbox_dead_letter;
		INSERT INTO outbox_dead_letter (letter, id, letter_topic, letter_key, letter_reason, letter_request, letter_done_at, letter_rest)
		OVERRIDING SYSTEM VALUE SELECT i * %d, i, nullif(topic, ''), nullif(key, ''), reason, nullif(request, ''),
			CASE WHEN done THEN now() END, CASE WHEN unknown THEN '{"key_unknown": true}'::json END
		FROM (VALUES %s) l (i, topic, key, reason, request, done, unknown)`, deadletter.RangeRows/8, strings.Join(rows, ", ")))
}

// expectModel compares the condition by which a retry reads dead letters with the model, and returns the model's result.
func (r *rig) expectModel(t *testing.T, all []deadLetter, blockKeys bool) []int {
	t.Helper()
	condition := strings.ReplaceAll(r.store.PublishableSQL(r.schema, blockKeys), "$5", "'{"+pausedTopic+"}'")
	sql := "/* walrelay:model */ SELECT id FROM public.outbox_dead_letter l WHERE " + condition + " ORDER BY letter"
	got, err := postgres.Collect(postgres.Prepared(t.Context(), r.Conn, sql), pgx.RowTo[int])
	must(t, err)

	want := publishable(all, blockKeys)
	if !slices.Equal(got, want) {
		t.Fatalf("with blockKeys=%t, the publishable ones are %v, want %v of %+v", blockKeys, got, want, all)
	}
	return want
}

// expectCount checks the summary by which a session decides how to retry.
func (r *rig) expectCount(t *testing.T, all []deadLetter, blockKeys bool, want []int) {
	t.Helper()
	var wantTopics []string
	for _, i := range want {
		if topic := all[i].topic; topic != "" && !slices.Contains(wantTopics, topic) {
			wantTopics = append(wantTopics, topic)
		}
	}
	slices.Sort(wantTopics)

	topics, rows, err := r.store.Publishable(t.Context(), r.Conn, r.schema, r.survey(t), blockKeys, []string{pausedTopic})
	must(t, err)
	if rows != len(want) || !slices.Equal(topics, wantTopics) {
		t.Fatalf("with blockKeys=%t, %d of the topics %q are counted, want %v of %+v", blockKeys, rows, topics, want, all)
	}
}

func TestPublishableAgreesWithModel(t *testing.T) {
	r := newRig(t, plainOutbox)
	_, err := r.Conn.Exec(t.Context(), "SET plan_cache_mode = force_generic_plan") // planning would take most of the time
	must(t, err)

	compare := func(t *testing.T) {
		for seed := range uint64(100) {
			all := drawDeadLetters(rand.New(rand.NewPCG(seed, 0)))
			r.insert(t, all)
			for _, blockKeys := range []bool{true, false} {
				r.expectCount(t, all, blockKeys, r.expectModel(t, all, blockKeys))
			}
		}
	}
	t.Run("with indexes", compare)

	// The map of the keys whose search gives up is first built for only 2,500 queued dead letters.
	t.Run("long queue", func(t *testing.T) {
		all := append(crowd("1"), deadLetter{topic: "t", key: "1", reason: "poison"})
		all = append(all, slices.Repeat([]deadLetter{{topic: pausedTopic, key: "2", reason: "paused"}}, 2500)...)
		all = append(all, deadLetter{topic: "t", key: "1", reason: "behind"}, deadLetter{topic: "free", key: "1", reason: "behind"})
		r.insert(t, all)
		r.expectModel(t, all, true)
	})

	indexes := r.List(t, "SELECT indexrelid::regclass FROM pg_index WHERE pg_get_expr(indpred, indrelid) LIKE '%CASE%'")
	r.Exec(t, "TRUNCATE outbox_dead_letter; DROP INDEX "+strings.ReplaceAll(indexes, " ", ", "))
	r.readSchema(t)
	t.Run("without indexes", compare)
}
