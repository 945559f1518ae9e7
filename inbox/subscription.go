package inbox

import (
	"regexp"
	"slices"
	"sync"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"
)

const warnOfUnreadEvery = time.Hour

// subscription is the set of topics that a Consumer reads. It needs no metadata, so it is complete
// before the client has connected, and includes topics that have been deleted.
type subscription struct {
	client               *kgo.Client
	patterns, exclusions []*regexp.Regexp // only with kgo.ConsumeRegex
}

func newSubscription(client *kgo.Client) *subscription {
	if !client.OptValue(kgo.ConsumeRegex).(bool) {
		return &subscription{client: client}
	}

	return &subscription{
		client:     client,
		patterns:   compilePatterns(client.OptValue(kgo.ConsumeTopics).([]string)),
		exclusions: compilePatterns(client.OptValue(kgo.ConsumeExcludeTopics).([]string)),
	}
}

// compilePatterns compiles patterns that kgo.NewClient has validated.
func compilePatterns(patterns []string) []*regexp.Regexp {
	compiled := make([]*regexp.Regexp, len(patterns))
	for i, pattern := range patterns {
		compiled[i] = regexp.MustCompile(pattern)
	}
	return compiled
}

func (s *subscription) includes(topic string) bool {
	if len(s.patterns) == 0 {
		// Unlike patterns, names can change, because a caller's hook can call AddConsumeTopics.
		return slices.Contains(s.client.GetConsumeTopics(), topic)
	}

	matches := func(pattern *regexp.Regexp) bool { return pattern.MatchString(topic) }
	return slices.ContainsFunc(s.patterns, matches) && !slices.ContainsFunc(s.exclusions, matches)
}

// current returns the named topics, or those that are known to match the patterns.
func (s *subscription) current() []string {
	topics := s.client.GetConsumeTopics()
	if len(s.patterns) == 0 {
		return topics
	}
	return slices.DeleteFunc(topics, func(topic string) bool { return !s.includes(topic) })
}

// subscriptions are those of the running Consumers of an Inbox.
type subscriptions struct {
	mu       sync.Mutex
	running  map[*subscription]struct{}
	warnedAt map[string]time.Time // by topic
}

func newSubscriptions() *subscriptions {
	return &subscriptions{running: map[*subscription]struct{}{}, warnedAt: map[string]time.Time{}}
}

func (s *subscriptions) add(topics *subscription) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.running[topics] = struct{}{}
}

func (s *subscriptions) remove(topics *subscription) {
	s.mu.Lock()
	defer s.mu.Unlock()
	delete(s.running, topics)
}

// warningDue reports whether the caller should warn that no Consumer reads topic. It returns true at most once an hour for each topic.
func (s *subscriptions) warningDue(topic string, now time.Time) bool {
	s.mu.Lock()
	defer s.mu.Unlock()

	if now.Sub(s.warnedAt[topic]) < warnOfUnreadEvery {
		return false
	}
	for topics := range s.running {
		if topics.includes(topic) {
			return false
		}
	}

	s.warnedAt[topic] = now
	return true
}
