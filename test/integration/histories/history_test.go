package histories

import (
	"math/rand/v2"
	"strings"
	"testing"
)

// history is written as one line of words, in the order of these fields.
type history struct {
	shape        string // see newTable
	mode         string
	afterPublish string
	delivery     string
	timeZone     string   // of the database
	steps        []string // see world.step
}

func parseHistory(t *testing.T, line string) history {
	words := strings.Fields(line)
	if len(words) < 5 {
		t.Fatalf("%q must begin with a table, a mode, the action after publishing, a delivery guarantee and a time zone", line)
	}

	return history{
		shape:        words[0],
		mode:         words[1],
		afterPublish: words[2],
		delivery:     words[3],
		timeZone:     words[4],
		steps:        words[5:],
	}
}

func (h history) String() string {
	settings := []string{h.shape, h.mode, h.afterPublish, h.delivery, h.timeZone}
	return strings.Join(append(settings, h.steps...), " ")
}

// generator draws the steps of a history. It tracks the table, so that it draws only migrations that apply.
type generator struct {
	random *rand.Rand
	table  *table
	writes []string // the kinds to draw from
	steps  []string
}

// generate returns the history of a seed.
func generate(seed uint64) history {
	g := &generator{random: rand.New(rand.NewPCG(seed, 0))}
	h := history{
		shape:        g.pick("default", "debezium", "orm", "status", "flag"),
		mode:         g.pick("wal", "wal", "polling"),
		afterPublish: g.pick("mark", "mark", "delete", "keep"),
		delivery:     g.pick("at-least-once", "at-least-once", "exactly-once"),
		timeZone:     g.pick("UTC", "UTC", "Europe/Berlin"),
	}
	if h.mode == "polling" && h.afterPublish == "keep" {
		h.afterPublish = "mark"
	}

	g.table = newTable(h.shape, h.afterPublish)
	g.writes = []string{"insert", "insert", "insert", "poison", "update"}
	if h.mode == "wal" && g.random.IntN(2) == 0 {
		g.writes = append(g.writes, "transient", "transient", "transient", "poison-transient")
	}
	if h.shape == "status" {
		g.writes = append(g.writes, "excluded")
	}

	for range 1 + g.random.IntN(2) {
		g.addRound()
	}
	h.steps = g.steps
	return h
}

// pick draws one of the choices. Repeating a choice makes it more likely.
func (g *generator) pick(choices ...string) string {
	return choices[g.random.IntN(len(choices))]
}

// addRound builds up a backlog, migrates, and writes again.
func (g *generator) addRound() {
	g.addOneOf("", "", "pause")
	g.addWrites(0)
	g.addOneOf("sync", "sync stop", "sync stop", "stop", "kill", "sync pause-all")
	g.addWrites(1)

	for range 1 + g.random.IntN(2) {
		g.addMigration()
		g.addWrites(0)
		if restoreStatus(g.table) != "" {
			g.steps = append(g.steps, "@restore-status")
		}
	}

	g.addOneOf("start resume-all", "start resume-all sync")
	g.addWrites(1)
	g.addOneOf("sync", "sync stop start", "kill start", "sync retry", "sync resume", "sync raise-limit retry")
}

func (g *generator) addOneOf(sequences ...string) {
	g.steps = append(g.steps, strings.Fields(g.pick(sequences...))...)
}

func (g *generator) addWrites(atLeast int) {
	for range atLeast + g.random.IntN(3) {
		g.steps = append(g.steps, g.pick(g.writes...)+":"+g.pick("a", "a", "b"))
	}
}

func (g *generator) addMigration() {
	for _, i := range g.random.Perm(len(migrations)) {
		if m := migrations[i]; m.apply(g.table) != "" {
			g.steps = append(g.steps, "@"+m.name)
			return
		}
	}
}
