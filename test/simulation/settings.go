package simulation

import (
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"walrelay/relay"
	"walrelay/test/pgfake"
)

// Settings holds environment variables in addition to those that a Setup implies. An empty value
// selects the default.
type Settings map[string]string

// with returns a copy with the changes applied.
func (s Settings) with(changes Settings) Settings {
	merged := make(Settings, len(s)+len(changes))
	maps.Copy(merged, s)
	maps.Copy(merged, changes)
	return merged
}

func (s Settings) String() string {
	var parts []string
	for _, name := range slices.Sorted(maps.Keys(s)) {
		parts = append(parts, name+"="+s[name])
	}
	return strings.Join(parts, " ")
}

func (s Settings) halts() bool { return s["RELAY_ON_POISON"] == string(relay.Halt) }

func (s Settings) blocksKeys() bool { return s["RELAY_POISON_SCOPE"] != string(relay.RowScope) }

func (s Settings) createsTopics() bool { return s["KAFKA_TOPIC_CREATE"] != "false" }

const defaultShutdownTimeout = 10 * time.Second

func (s Settings) shutdownTimeout() time.Duration {
	d, err := time.ParseDuration(s["RELAY_SHUTDOWN_TIMEOUT"])
	if err != nil { // unset; the relay rejects an invalid value
		return defaultShutdownTimeout
	}
	return d
}

// Reconfigure restarts all relays with changes to the plan's settings. It replaces the changes of
// an earlier Reconfigure.
type Reconfigure struct {
	Set  Settings
	For  time.Duration // if not 0, the relays are then restarted with the plan's settings
	Kill bool          // kill -9 instead of SIGTERM
}

func (a Reconfigure) String() string {
	s := fmt.Sprintf("the relays are restarted with %v", a.Set)
	if a.Kill {
		s += ", by kill -9"
	}
	if a.For > 0 {
		s += fmt.Sprintf(", and without that after %v", a.For)
	}
	return s
}

func (a Reconfigure) do(w *world) {
	changed := w.plan.Settings.with(a.Set)
	w.settings.Store(&changed)
	if changed.halts() { // the operator tries again
		w.haltWithdrawn.Store(false)
	}

	a.restart(w)
	if a.For == 0 {
		return
	}

	w.later(a.For, func() {
		if w.settings.CompareAndSwap(&changed, &w.plan.Settings) {
			a.restart(w)
		}
	})
}

func (a Reconfigure) restart(w *world) {
	for i := range w.replicas {
		if a.Kill {
			Kill{Relay: i}.do(w)
		} else {
			Term{Relay: i, Timeout: defaultShutdownTimeout + closeTime}.do(w)
		}
	}
}

// allSettings returns every set of settings with which a relay of the plan can run.
func (p Plan) allSettings() []Settings {
	all := []Settings{p.Settings}
	for _, step := range p.Steps {
		if a, ok := step.Do.(Reconfigure); ok {
			all = append(all, p.Settings.with(a.Set))
		}
	}
	return all
}

// topicsOf returns the topics to which the plan's relays can send the rows.
func (p Plan) topicsOf(rows ...pgfake.Row) []string {
	var all []string
	for _, s := range p.allSettings() {
		routing := newRouting(p.Setup, s)
		for i := range rows {
			if topic := routing.topic(&rows[i]); !slices.Contains(all, topic) {
				all = append(all, topic)
			}
		}
	}
	return all
}

// topics returns all topics to which the plan's valid rows can be routed.
func (p Plan) topics() []string {
	if !p.Setup.Extended {
		return topics()
	}
	return p.topicsOf(everyRoute...)
}
