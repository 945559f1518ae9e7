package slotlifecycle

import (
	"maps"
	"reflect"
	"slices"
	"strings"
	"testing"

	"walrelay/postgres/state"
)

// combinations calls f once for every assignment of the flags.
func combinations(flags map[string]*bool, f func()) {
	pointers := slices.Collect(maps.Values(flags))
	for bits := range 1 << len(pointers) {
		for i, p := range pointers {
			*p = bits>>i&1 == 1
		}
		f()
	}
}

// condition compiles terms such as "a !b c|d", which means a, not b, and c or d.
func condition(t *testing.T, flags map[string]*bool, text string) func() bool {
	type literal struct {
		flag    *bool
		negated bool
	}

	var terms [][]literal
	for term := range strings.FieldsSeq(text) {
		var alternatives []literal
		for name := range strings.SplitSeq(term, "|") {
			name, negated := strings.CutPrefix(name, "!")
			if flags[name] == nil {
				t.Fatalf("%q: unknown flag %q", text, name)
			}
			alternatives = append(alternatives, literal{flags[name], negated})
		}
		terms = append(terms, alternatives)
	}

	return func() bool {
		return !slices.ContainsFunc(terms, func(term []literal) bool {
			return !slices.ContainsFunc(term, func(l literal) bool { return *l.flag != l.negated })
		})
	}
}

// Exactly one row applies to each combination of facts, so the order of the rows means nothing.
func TestPlan(t *testing.T) {
	var (
		stream         = Action{Step: Stream}
		storeStreaming = Action{Step: Stream, store: state.Streaming}
		poll           = Action{Step: PollFirst}
		storePolling   = Action{Step: PollFirst, store: state.Polling}
		storeCopying   = Action{Step: CopyThenStream, store: state.Copying}
		create         = Action{Step: CreateSlot}
		createOnce     = Action{Step: CreateSlot, store: state.Polling}
		snapshot       = Action{Step: TakeSnapshot}
	)

	const (
		markSlot   = "state !keep !snapshot slot "
		markNoSlot = "state !keep !snapshot !slot !streamed "
		keepSlot   = "state keep slot "
		keepNoSlot = "state keep !slot !streamed "
	)

	rows := []struct {
		when     string
		want     Action // after the answer Yes, if there is a question
		question Question
		ifNo     Action
	}{
		{when: "!slot streamed", want: Action{Step: Refuse}},

		{when: "!state slot", want: stream},
		{when: "!state !slot !streamed !keep|publication", want: create},
		{when: "!state !slot !streamed keep !publication", question: PublishExisting, want: create, ifNo: create},

		{when: "state !keep snapshot slot|!streamed", want: Action{Step: CancelSnapshot, store: state.Polling}},
		{when: markNoSlot + "first !mayPoll", question: ApplyExistingRows, want: createOnce, ifNo: createOnce},
		{when: markNoSlot + "first|polling mayPoll", want: poll},
		{when: markNoSlot + "polling !mayPoll", want: create},
		{when: markNoSlot + "copying|streaming mayPoll", want: Action{Step: PollFirst, slotGone: true}},
		{when: markNoSlot + "copying|streaming !mayPoll", want: Action{Step: CreateSlot, slotGone: true}},
		{when: markSlot + "first !gap", want: storeStreaming},
		{when: markSlot + "first|copying gap", want: storePolling},
		{when: markSlot + "streaming gap", want: poll},
		{when: markSlot + "copying|streaming !gap replaced", question: AnyPending, want: storePolling, ifNo: storeStreaming},
		{when: markSlot + "streaming !gap !replaced moved", want: storeStreaming},
		{when: markSlot + "streaming !gap !replaced !moved", want: stream},
		{when: markSlot + "copying !gap !replaced", want: Action{Step: CopyThenStream}},
		{when: markSlot + "polling replaced", question: AnyPending, want: storePolling, ifNo: storeStreaming},
		{when: markSlot + "polling !replaced prepared", want: storeCopying},
		{when: markSlot + "polling !replaced !prepared", want: poll},

		{when: keepSlot + "copying", want: storeCopying},
		{when: keepSlot + "polling prepared", want: storeCopying},
		{when: keepSlot + "polling !prepared", want: poll},
		{when: keepSlot + "first|streaming gap lost", question: PublishUnmarked, want: storePolling, ifNo: storeStreaming},
		{when: keepSlot + "first !gap|!lost", question: ResumeSnapshot, want: snapshot, ifNo: storeStreaming},
		{when: keepSlot + "streaming !gap|!lost moved", want: storeStreaming},
		{when: keepSlot + "streaming !gap|!lost !moved", want: stream},
		{when: keepNoSlot + "polling|copying", want: create},
		{when: keepNoSlot + "first publishedAt", question: PublishExisting, want: storePolling, ifNo: create},
		{when: keepNoSlot + "first !publishedAt", question: PublishExisting, want: snapshot, ifNo: create},
		{when: keepNoSlot + "streaming publishedAt", question: PublishUnmarked, want: storePolling, ifNo: create},
		{when: keepNoSlot + "streaming !publishedAt", question: PublishUnmarked, want: snapshot, ifNo: create},
	}

	var f Inputs
	flags := map[string]*bool{
		"keep": &f.Keep, "mayPoll": &f.MayPoll, "slot": &f.Slot, "publication": &f.Publication, "publishedAt": &f.HasPublishedAt,
		"state": &f.HasState, "moved": &f.moved, "replaced": &f.replaced, "gap": &f.gap, "lost": &f.slotWasLost, "snapshot": &f.unfinishedSnapshot,
		"streamed": &f.streamed, "prepared": &f.prepared,
	}
	if fields := reflect.TypeFor[Inputs]().NumField(); fields != len(flags)+4 { // Phase, Answer and those of checkLeavingKeep
		t.Fatalf("Facts has %d fields: add the new ones to this test", fields)
	}

	phases := map[string]state.Phase{"first": state.Unknown, "polling": state.Polling, "copying": state.Copying, "streaming": state.Streaming}
	terms := maps.Clone(flags)
	for name := range phases {
		terms[name] = new(bool)
	}

	var applies []func() bool
	for _, row := range rows {
		applies = append(applies, condition(t, terms, row.when))
	}

	for name, phase := range phases {
		f.phase = phase
		*terms[name] = true
		combinations(flags, func() {
			matches := 0
			for i, row := range rows {
				if !applies[i]() {
					continue
				}

				matches++
				wants := [...]Action{notAsked: row.want, answerYes: row.want, answerNo: row.want}
				if row.question != "" {
					wants[notAsked] = Action{Step: Ask, Question: row.question}
					wants[answerNo] = row.ifNo
				}

				for answer, want := range wants {
					f.answer = rowsAnswer(answer)
					if got := Plan(f); got != want {
						t.Fatalf("%s: Plan(%+v) = %+v, want %+v", row.when, f, got, want)
					}
					checkLeavingKeep(t, f, want)
				}
			}
			if matches != 1 {
				t.Fatalf("%d rows apply to %+v", matches, f)
			}
		})
		*terms[name] = false
	}
}

// checkLeavingKeep varies facts for which the ordinary action is known. Only an unbroken stream may leave keep.
func checkLeavingKeep(t *testing.T, f Inputs, ordinary Action) {
	intact := Action{Step: KeepFirst}
	if ordinary.Step == Stream {
		intact = ordinary
	}

	for _, c := range []struct {
		leaving, unrecovered bool
		want                 Action
	}{{false, true, ordinary}, {true, false, intact}, {true, true, Action{Step: RecoverFirst}}} {
		f.LeavingKeep = c.leaving
		f.unrecovered = c.unrecovered
		if got := Plan(f); got != c.want {
			t.Fatalf("Plan(%+v) = %+v, want %+v", f, got, c.want)
		}
	}
}
