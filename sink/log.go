package sink

import (
	"context"
	"log/slog"
	"sync"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"
)

// clientLog adapts slog to kgo. kgo logs every retry during an outage, which the connectivity
// tracker and the watchdog already summarize. Its entries therefore go to Debug, except that each
// distinct error message goes to Warn once a minute.
type clientLog struct {
	log      *slog.Logger
	failures *failureStats
	observe  func(msg string, keyvals []any) // receives every entry above debug level

	mu struct {
		sync.Mutex
		logged map[string]time.Time // by message; kgo's messages are constants
	}
}

const (
	warnInterval      = time.Minute
	maxLoggedMessages = 64
)

// Level implements kgo.Logger. Debug entries are requested only while records are delayed. They are
// parsed by failureStats and never logged.
func (l *clientLog) Level() kgo.LogLevel {
	if l.failures.delayed.Load() {
		return kgo.LogLevelDebug
	}
	return kgo.LogLevelInfo
}

func (l *clientLog) Log(level kgo.LogLevel, msg string, keyvals ...any) {
	if level == kgo.LogLevelDebug {
		l.failures.parseDebugLog(msg, keyvals)
		return
	}

	l.observe(msg, keyvals)
	to := slog.LevelDebug
	if level == kgo.LogLevelError && l.shouldWarn(msg, time.Now()) {
		to = slog.LevelWarn
	}
	l.log.Log(context.Background(), to, "kafka client: "+msg, keyvals...)
}

// shouldWarn returns true at most once a minute for each message.
func (l *clientLog) shouldWarn(msg string, now time.Time) bool {
	l.mu.Lock()
	defer l.mu.Unlock()

	if at, ok := l.mu.logged[msg]; ok && now.Sub(at) < warnInterval {
		return false
	}

	if l.mu.logged == nil || len(l.mu.logged) >= maxLoggedMessages {
		l.mu.logged = make(map[string]time.Time)
	}

	l.mu.logged[msg] = now
	return true
}
