package events

import (
	"fmt"
	"slices"
	"strings"

	"walrelay/test/integration/fixture"
)

var disturbances = map[string]func(*installation){
	"restart": (*installation).restart, "reshard": (*installation).reshard, "takeover": (*installation).takeOver,
	"pause": (*installation).pauseAndResume, "release": (*installation).release, "dead-letter": (*installation).deadLetter,
	"add-column": (*installation).addColumn, "replay": (*installation).replay, "change": (*installation).change,
}

// stall follows the disturbance of every installation that streams.
func (in *installation) stall() {
	if slices.Contains(in.f.Environ(), "RELAY_MODE=polling") || in.has("REPLICATION_SLOT_BUDGET") { // a disturbance can change the mode
		return
	}
	in.awaitDelivery()
	resume := in.f.DB.StallWalsenders(in.t)
	defer resume()
	in.write("a", "b", "a", "c")
}

func (in *installation) restart() {
	in.relay.Stop(in.t)
	in.write("a", "b", "a", "c", "a")
	in.start()
}

func (in *installation) reshard() {
	in.whileTopicWaits(func() {
		in.setShards(2)
		in.write("a", "b", "a")
		in.command(0, "reshard", "2")
		in.write("a", "c", "a")
		in.relay.Stop(in.t)
		in.start()
	})
}

// A standby replaces the leader. It is killed only in exactly-once, which allows no duplicates even then.
func (in *installation) takeOver() {
	in.whileTopicWaits(func() {
		standby := in.f.Binary(in.t).Ready(in.t)
		in.write("a", "b", "a")
		if in.choice[delivery] == "exactly-once" {
			in.relay.Kill(in.t)
		} else {
			in.relay.Stop(in.t)
		}
		in.relay = standby
		in.write("a", "c", "a")
	})
}

// whileTopicWaits calls change while rows of the paused topic are in the dead-letter table, if the
// installation has one.
func (in *installation) whileTopicWaits(change func()) {
	if in.choice[afterPublish] == "keep" {
		change()
		return
	}

	in.command(0, "pause", "--topic", in.topic)
	published := len(in.events)
	in.write("a", "b", "c")
	in.awaitDeadLetters(3)
	change()
	in.awaitDeadLetters(len(in.events) - published)
	in.command(0, "resume", "--topic", in.topic)
}

func (in *installation) pauseAndResume() {
	scope := []string{"--topic", in.topic}
	// Pausing one topic needs the dead-letter table, which keep does not use by default.
	if in.choice[afterPublish] == "keep" {
		in.mustName(in.command(refused, "pause", "--topic", in.topic), "RELAY_AFTER_PUBLISH")
		scope = nil
	}

	in.command(0, append([]string{"pause"}, scope...)...)
	published := len(in.events)
	in.write("a", "b", "a")
	if scope != nil {
		in.awaitDeadLetters(3)
	}
	if n := len(in.readTopic()); n != published {
		in.t.Errorf("%d records during the pause, want %d", n, published)
	}
	in.command(0, append([]string{"resume"}, scope...)...)
}

// Many batches are released while the application keeps writing to the same keys.
func (in *installation) release() {
	const backlog = 240
	in.command(0, "pause", "--topic", in.topic)
	in.write(slices.Repeat([]string{"a", "b", "c"}, backlog/3)...)
	in.awaitDeadLetters(backlog)

	resume := in.background("resume", "--topic", in.topic)
	// Write once per batch, so that the backlog shrinks on a machine of any speed.
	for released := 0; released < backlog; {
		in.write("a", "b", "c")
		fixture.Await(in.t, "a batch is released", func() bool {
			before := released
			fmt.Sscan(in.f.DB.Text(in.t, "SELECT count(letter_done_at) FROM "+in.table+"_dead_letter"), &released)
			return released > before
		})
	}

	if code := resume.Code(in.t); code != 0 {
		in.t.Fatalf("walrelay resume: exit code %d", code)
	}
}

// The topic is disallowed by mistake. The operator corrects the setting and retries.
func (in *installation) deadLetter() {
	in.relay.Stop(in.t)
	in.f.Setenv("ROUTER_TOPIC_ALLOW", "other.*")
	in.start()
	in.write("a")
	in.awaitDeadLetters(1)

	in.relay.Stop(in.t)
	in.f.Remove("ROUTER_TOPIC_ALLOW")
	in.start()
	in.write("a", "b")
	in.awaitDeadLetters(2) // key a is blocked, key b is not
	in.command(0, "dead-letter", "retry", "--wait", "50s")
}

// A column is added while the relay runs. After a restart it becomes a header, also of the rows that
// have been waiting since.
func (in *installation) addColumn() {
	in.exec("ALTER TABLE " + in.table + " ADD urgent boolean")
	in.write("a", "b")
	in.awaitDelivery()

	in.exec("ALTER TABLE " + in.table + " ALTER urgent SET DEFAULT true")
	in.urgentFrom = len(in.events) + 1
	in.whileTopicWaits(func() {
		in.relay.Stop(in.t)
		in.f.Setenv("ROUTER_HEADERS", strings.TrimPrefix(in.settings["ROUTER_HEADERS"]+",urgent", ","))
		in.write("a", "c")
		in.start()
	})
}

func (in *installation) replay() {
	in.awaitSQL("0", "SELECT count(*) FROM "+in.table+" WHERE NOT ("+in.shape.published+")")
	in.command(0, "replay", "--all")
	for _, e := range slices.Clone(in.events) {
		e.replayed = true
		in.events = append(in.events, e)
	}
}
