package memory

import (
	"log/slog"
	"math"
	"runtime/debug"
	"strings"
	"testing"
	"testing/fstest"

	"walrelay/config"
	"walrelay/internal/size"
)

const mib = 1 << 20

func TestBudget(t *testing.T) {
	for _, c := range []struct {
		name                         string
		topics                       int // of 12 partitions each
		explicit, goLimit, container size.Bytes
		limit                        size.Bytes
		remedy                       string
	}{
		{name: "default", limit: 72 * mib},
		{name: "explicit default", explicit: 64 * mib, limit: 64 * mib},
		{name: "default in a container", container: 128 * mib, limit: 72 * mib},
		{name: "default in a small container", container: 102 * mib, limit: 68 * mib},
		{name: "default in a tiny container", container: 64 * mib, limit: 64 * mib},
		{name: "below half a step", topics: 56, limit: 72 * mib},
		{name: "above half a step", topics: 57, limit: 80 * mib},
		{name: "100 topics", topics: 100, limit: 80 * mib},
		{name: "100 topics in a tiny container", topics: 100, container: 64 * mib, limit: 64 * mib},
		{name: "100 topics with a low GOMEMLIMIT", topics: 100, goLimit: 32 * mib, limit: 80 * mib},
		{name: "Helm chart below a step", topics: 113, explicit: 64 * mib, container: 128 * mib, limit: 64 * mib},
		{name: "Helm chart above a step", topics: 114, explicit: 64 * mib, container: 128 * mib, limit: 64 * mib, remedy: "set RELAY_MEMORY_LIMIT=72MiB"},
		{name: "limit within a step of the need", topics: 200, explicit: 72 * mib, limit: 72 * mib},
		{name: "many topics", topics: 500, limit: 104 * mib},
		{name: "few topics at the minimum", topics: 100, explicit: 32 * mib, limit: 32 * mib},
		{name: "low limit", topics: 500, explicit: 64 * mib, limit: 64 * mib, remedy: "set RELAY_MEMORY_LIMIT=96MiB"},
		{name: "advised limit", topics: 500, explicit: 96 * mib, container: 144 * mib, limit: 96 * mib},
		{name: "low limit and container", topics: 500, explicit: 64 * mib, container: 96 * mib, limit: 64 * mib,
			remedy: "set RELAY_MEMORY_LIMIT=96MiB and give the container at least 144MiB"},
		{name: "small container", topics: 500, container: 120 * mib, limit: 80 * mib, remedy: "give the container at least 144MiB"},
		{name: "tiny container", topics: 500, container: 64 * mib, limit: 64 * mib, remedy: "give the container at least 144MiB"},
		{name: "advised container", topics: 500, container: 144 * mib, limit: 96 * mib},
		{name: "unlimited container", topics: 500, container: math.MaxInt64, limit: 104 * mib},
		{name: "low GOMEMLIMIT", topics: 500, goLimit: 40 * mib, limit: 104 * mib, remedy: "set GOMEMLIMIT=64MiB"},
		{name: "advised GOMEMLIMIT", topics: 500, explicit: 64 * mib, goLimit: 64 * mib, limit: 64 * mib},
	} {
		b := budget{configured: 64 * mib, standard: 64 * mib, goLimit: c.goLimit, container: c.container, topics: c.topics, partitions: 12 * c.topics}
		if c.explicit > 0 {
			b.configured = c.explicit
			b.explicit = true
		}
		if limit, remedy := b.limit(), b.remedy(); limit != c.limit || remedy != c.remedy {
			t.Errorf("%s: limit %v and remedy %q, want %v and %q", c.name, limit, remedy, c.limit, c.remedy)
		}
	}
}

func TestBudgetForDeadLetters(t *testing.T) {
	for _, c := range []struct{ deadLetters, configured, container, want size.Bytes }{
		{deadLetters: 7, configured: 64, want: 64},
		{deadLetters: 30, configured: 64, want: 88},
		{deadLetters: 30, configured: 64, container: 120, want: 80},
		{deadLetters: 30, configured: 64, container: 64, want: 64},
		{deadLetters: 30, configured: 96, want: 96},
		{deadLetters: 8, configured: 32, want: 40},
	} {
		b := budget{configured: c.configured * mib, explicit: true, standard: 64 * mib, container: c.container * mib, deadLetters: c.deadLetters * mib}
		if got := b.limitWithDeadLetters(); got != c.want*mib {
			t.Errorf("%+v: the limit is %v, want %v", b, got, c.want*mib)
		}
	}
}

func TestLimiter(t *testing.T) {
	defer debug.SetMemoryLimit(debug.SetMemoryLimit(-1))
	const initial = 40 * mib
	for _, c := range []struct {
		name, goLimit, relayLimit string
		with, without             int64 // Go's limit with and without the topics
		warnings                  int
	}{
		{"default", "", "", 88 * mib, 56 * mib, 0},
		{"RELAY_MEMORY_LIMIT", "", "64MiB", 32 * mib, 32 * mib, 1},
		{"GOMEMLIMIT", "40MiB", "", initial, initial, 1},
	} {
		t.Setenv("GOMEMLIMIT", c.goLimit)
		debug.SetMemoryLimit(initial)
		settings := config.Pipeline{Environ: []string{"RELAY_MEMORY_LIMIT=" + c.relayLimit}}
		settings.Config.Relay.MemoryLimit = 64 * mib
		var log strings.Builder
		l := NewLimiter(settings, slog.New(slog.NewTextHandler(&log, nil)))
		l.mu.budget.container = 0 // the test itself may run in one
		l.Resize(config.Usage{Relays: 2})

		for range 2 { // as when a pipeline restarts
			l.AddTopics(500, 6000)
			with := debug.SetMemoryLimit(-1)
			l.AddTopics(-500, -6000)
			if without := debug.SetMemoryLimit(-1); with != c.with || without != c.without {
				t.Errorf("%s: Go's limit is %d with the topics and %d without, want %d and %d", c.name, with, without, c.with, c.without)
			}
		}

		if got := strings.Count(log.String(), "level=WARN"); got != c.warnings {
			t.Errorf("%s: want %d warnings:\n%s", c.name, c.warnings, &log)
		}
	}
}

// The limit rises after half a step, and the warning follows once the container cannot hold a whole one.
func TestLimiterFollowsEachTopic(t *testing.T) {
	defer debug.SetMemoryLimit(debug.SetMemoryLimit(-1))
	t.Setenv("GOMEMLIMIT", "")

	var settings config.Pipeline
	settings.Config.Relay.MemoryLimit = 64 * mib
	var log strings.Builder
	l := NewLimiter(settings, slog.New(slog.NewTextHandler(&log, nil)))
	l.mu.budget.container = 114 * mib // allows 76 MiB
	l.Resize(config.Usage{Relays: 1})

	for topics := 1; topics <= 250; topics++ {
		l.AddTopics(1, 12)
		raised := debug.SetMemoryLimit(-1) > 72*mib-outsideHeap
		warnings := strings.Count(log.String(), "level=WARN")
		if raised != (topics >= 57) || warnings != topics/228 {
			t.Fatalf("%d topics: raised is %t, with %d warnings", topics, raised, warnings)
		}
	}
}

func TestContainerLimit(t *testing.T) {
	for _, c := range []struct {
		name, groups string
		files        map[string]string // in /sys/fs/cgroup
		want         size.Bytes
	}{
		{"no cgroups", "", nil, 0},
		{"no limit", "0::/\n", map[string]string{"memory.max": "max\n"}, 0},
		{"container", "0::/\n", map[string]string{"memory.max": "100\n", "memory.high": "max\n"}, 100},
		{"service in a limited slice", "0::/a.slice/b.service\n", map[string]string{"a.slice/b.service/memory.max": "300\n", "a.slice/memory.high": "200\n"}, 200},
		{"version 1", "5:cpu,cpuacct:/docker/1\n4:memory:/docker/1\n", map[string]string{"memory/memory.limit_in_bytes": "100\n"}, 100},
	} {
		root := fstest.MapFS{"proc/self/cgroup": {Data: []byte(c.groups)}}
		for name, text := range c.files {
			root["sys/fs/cgroup/"+name] = &fstest.MapFile{Data: []byte(text)}
		}
		if got := containerLimit(root); got != c.want {
			t.Errorf("%s: %v, want %v", c.name, got, c.want)
		}
	}
}
