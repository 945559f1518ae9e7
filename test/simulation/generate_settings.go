package simulation

import (
	"math/rand/v2"
	"slices"
	"strings"
	"time"

	"walrelay/relay"
	"walrelay/test/settings"
)

const allowList = "ROUTER_TOPIC_ALLOW"

// drawnElsewhere lists the settings that Setup holds, because faults and checks depend on them,
// and allowList, which must not outlast the scenario.
var drawnElsewhere = []string{
	"RELAY_MODE", "RELAY_DELIVERY", "RELAY_AFTER_PUBLISH", "RELAY_KEEP_DEAD_LETTERS", "RELAY_DEAD_LETTER_TOPIC", "RELAY_EXISTING_ROWS",
	"RELAY_SHARDS", "RELAY_SWEEP_INTERVAL", "OUTBOX_COLUMN_EVENT_ID", "OUTBOX_PENDING", "OUTBOX_PUBLISHED",
	"REPLICATION_SLOT", "REPLICATION_PUBLICATION", "REPLICATION_STATUS_INTERVAL", "REPLICATION_MAX_RETAINED_WAL", "REPLICATION_RETRY_INTERVAL",
	"REPLICATION_MESSAGE_PREFIX", "POLLING_BATCH_ROWS", "POLLING_BATCH_BYTES", "KAFKA_COMPRESSION", "KAFKA_MAX_MESSAGE_BYTES", "KAFKA_TOPIC_PARTITIONS",
	allowList,
}

// drawable holds the other settings that the table assigns to the simulation.
var drawable = slices.DeleteFunc(settings.All(), func(s settings.Setting) bool {
	return len(s.Simulation) == 0 || slices.Contains(drawnElsewhere, s.Name)
})

// compatible reports whether the relay accepts the settings, and the scenario provides what they need.
func compatible(setup Setup, s Settings) bool {
	format := s["ROUTER_FORMAT"]
	switch {
	case s.halts() && (setup.Copies || setup.Messages || s[allowList] != ""):
	case !s.createsTopics() && setup.Exact: // the scenario does not create the checkpoint topic
	case setup.Shards > 1 && format == debezium && s["OUTBOX_COLUMN_PARTITION_KEY"] != "-":
	default:
		return !slices.ContainsFunc(drawable, func(d settings.Setting) bool { return s[d.Name] != "" && d.Format != "" && d.Format != format })
	}
	return false
}

// fixed reports whether the manual forbids changing a setting at an ordinary restart.
func fixed(setup Setup, name string) bool {
	shardKey := name == "OUTBOX_COLUMN_PARTITION_KEY" || name == "OUTBOX_COLUMN_AGGREGATE_ID"
	return name == "KAFKA_TRANSACTIONAL_ID" || shardKey && setup.Shards > 1
}

// changes draws new values for a subset of the candidates. A setting that has a value in base may
// also return to its default.
func (g *generator) changes(setup Setup, base Settings, candidates []settings.Setting) Settings {
	changes := Settings{}
	share := pick(g, []int{2, 4, 4, 8})
	for _, s := range candidates {
		if !g.one(share) {
			continue
		}

		value := pick(g, s.Simulation)
		if value == base[s.Name] {
			value = ""
		}
		changes[s.Name] = value
		if !compatible(setup, base.with(changes)) {
			delete(changes, s.Name)
		}
	}
	return changes
}

func (g *generator) reconfigure(p Plan) Reconfigure {
	changeable := slices.DeleteFunc(slices.Clone(drawable), func(s settings.Setting) bool { return fixed(p.Setup, s.Name) })
	a := Reconfigure{Set: g.changes(p.Setup, p.Settings, changeable), Kill: g.one(3)}
	if g.one(3) {
		a.For = g.between(2*time.Second, 20*time.Second)
	}
	return a
}

// vary draws a plan's settings, and adds the steps that put them to the test: restarts with other
// settings, and a backlog of dead letters.
func vary(p Plan) Plan {
	p.Setup.OldSnapshot = p.Seed%5 < 3
	g := &generator{Rand: rand.New(rand.NewPCG(p.Seed, 0x73657474696e6773)), length: p.Steps[len(p.Steps)-1].At}
	if !p.Setup.Default {
		p.Setup.Extended = true
		p.Settings = g.changes(p.Setup, nil, drawable)
		p.Steps = g.retarget(p)
		if g.one(3) {
			p.Steps = append(p.Steps, Step{At: g.whileRowsWait(p), Do: g.reconfigure(p)})
		}
	}
	// A backlog must exceed a batch, which makes it expensive with the default batch size.
	if p.Setup.DeadLetters && (p.Setup.BatchRows <= 100 && !g.one(3) || g.one(12)) {
		p.Steps = append(p.Steps, g.backlog(p)...)
	}
	p.Steps = sorted(p.Steps)
	return lateRequests(replicated(busy(inProgress(p))))
}

// retarget returns the steps with their topics replaced by those of the plan's settings.
func (g *generator) retarget(p Plan) []Step {
	topics := p.topics()
	var steps []Step
	for _, step := range p.Steps {
		switch a := step.Do.(type) {
		case CloseTopic:
			a.Topic = pick(g, topics)
			step.Do = a
		case OfflinePartition:
			a.Topic = pick(g, topics)
			step.Do = a
		case Pause:
			if a.Topic != "" {
				a.Topic = pick(g, topics)
			}
			if p.Settings.halts() { // walrelay pause refuses a topic
				a.Topic = ""
			}
			step.Do = a
		}
		steps = append(steps, step)
	}
	return steps
}

// whileRowsWait returns a moment shortly after a pause or a poison row, if the plan has one.
func (g *generator) whileRowsWait(p Plan) time.Duration {
	moments := []time.Duration{g.moment()}
	for _, step := range p.Steps {
		_, pause := step.Do.(Pause)
		if write, _ := step.Do.(Write); pause || write.Poison != NoPoison {
			moments = append(moments, step.At+g.between(0, 4*time.Second).Truncate(time.Millisecond))
		}
	}
	return pick(g, moments)
}

// backlog returns steps that collect several batches of one key in the dead-letter table, and then
// release them while the application keeps writing that key. The rows wait for a paused topic, or
// for the correction of an allow list.
func (g *generator) backlog(p Plan) []Step {
	const second, wait = time.Second, 7 * time.Second
	at := g.moment()
	seed := p.Seed<<20 | 1<<19
	write := Write{Seed: seed, Rows: p.Setup.BatchRows + 1 + g.IntN(min(8*p.Setup.BatchRows, 400)), Keys: 1, Only: 1, Size: 10}

	steps := []Step{{At: at + 3*second, Do: write}}
	switch pausable := p.Setup.State && !p.Settings.halts(); {
	case p.Setup.Default, pausable && !g.one(4):
		rows, _ := Write{Rows: 1, Keys: 1, Only: 1}.rows(p.Setup)
		steps = append(steps, Step{At: at, Do: Pause{Topic: newRouting(p.Setup, p.Settings).topic(&rows[0]), For: wait}})
		if !p.Setup.Default && g.one(2) {
			steps = append(steps, Step{At: at + g.between(3*second, wait+second).Truncate(time.Millisecond), Do: g.reconfigure(p)})
		}
	default:
		mistake := Settings{allowList: pick(g, settings.Named(allowList).Simulation), "RELAY_ON_POISON": ""}
		steps = append(steps, Step{At: at, Do: Reconfigure{Set: mistake, For: wait}})
	}

	// Without latency, the release would take no virtual time, and no write could fall into it.
	steps = append(steps, Step{At: at + wait, Do: SlowKafka{Delay: g.between(30*time.Millisecond, 150*time.Millisecond), For: 6 * second}})
	for next := at + wait; next < at+wait+6*second; next += g.between(50*time.Millisecond, 400*time.Millisecond).Truncate(time.Millisecond) {
		seed++
		steps = append(steps, Step{At: next, Do: Write{Seed: seed, Rows: 1, Keys: 1, Only: 1}})
	}
	return steps
}

// guardedVariables is a value of RELAY_ACCEPT with which no relay waits after a Reconfigure.
var guardedVariables = func() string {
	var names []string
	for _, s := range settings.All() {
		if relay.IsGuarded(s.Name) {
			names = append(names, s.Name)
		}
	}
	return strings.Join(names, ",")
}()
