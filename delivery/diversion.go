package delivery

import (
	"context"
	"slices"
	"sync/atomic"

	"github.com/jackc/pgx/v5"

	"walrelay/checkpoint"
)

// Diversion holds the topics that the relay has paused by itself, so that they do not delay other
// topics: those with an unavailable partition, and those whose dead letters are being retried.
// Their new rows go to the dead-letter table, after the older ones.
//
// The set is fixed for a session and is not stored. That is safe because every session either
// retries a topic's publishable dead letters before it reads rows, or diverts the topic again.
type Diversion struct {
	// BackgroundRetry is the session's background retry, or nil.
	BackgroundRetry BackgroundRetry

	topics  []string
	enabled atomic.Bool
	latest  atomic.Pointer[[]string] // the unavailable topics
	applied atomic.Pointer[[]string] // latest at the start of the session
}

// Begin starts a session and returns the unavailable topics, which it diverts. That is possible only
// with the dead-letter table and walrelay_state. Without the latter, a stream replays published rows,
// which would be stored after newer events of their keys.
func (d *Diversion) Begin(possible bool) (unavailable []string) {
	latest := d.latest.Load()
	d.applied.Store(latest)
	d.enabled.Store(possible)
	d.topics = nil
	d.BackgroundRetry = nil

	if latest != nil && d.Enabled() {
		d.topics = *latest
	}
	return d.topics
}

// AllowsBackgroundRetry reports whether the session may leave work to a BackgroundRetry.
func (d *Diversion) AllowsBackgroundRetry(s Session) bool { return d.Enabled() && !s.Replays }

// StartBackgroundRetry diverts the topics of a background retry for the rest of the session.
func (d *Diversion) StartBackgroundRetry(r BackgroundRetry, topics []string) {
	d.BackgroundRetry = r
	d.topics = slices.Concat(d.topics, topics)
}

// Topics returns the topics that the session diverts.
func (d *Diversion) Topics() []string { return d.topics }

// Enabled reports whether the latest session can divert topics. Any goroutine may call it.
func (d *Diversion) Enabled() bool { return d.enabled.Load() }

// SetUnavailable replaces the unavailable topics. Any goroutine may call it.
func (d *Diversion) SetUnavailable(topics []string) { d.latest.Store(&topics) }

// Outdated reports whether the session must restart because the unavailable topics have changed.
// Any goroutine may call it.
func (d *Diversion) Outdated() bool { return d.Enabled() && d.latest.Load() != d.applied.Load() }

// BackgroundRetry publishes or discards a backlog of dead letters in batches, between which the session publishes the
// rows of other topics. It runs on the session's goroutine.
type BackgroundRetry interface {
	// Step publishes one batch and records it as published. The session must have no record in
	// flight, and must produce nothing more after an error.
	Step(stopCtx, abortCtx context.Context, host RetryHost) (RetryStatus, error)
	// Close closes the connection, if Step has opened one.
	Close()
}

// RetryHost is what a BackgroundRetry needs from its session.
type RetryHost struct {
	Connect func(context.Context) (*pgx.Conn, error)

	// VerifyLock verifies the advisory lock and keeps its connection alive. It may use the
	// connection that Connect returned.
	VerifyLock func(context.Context, *pgx.Conn) error

	// Record is the session's current checkpoint record, to which exactly-once adds the batch.
	Record checkpoint.Record
}

// RetryStatus is the result of BackgroundRetry.Step.
type RetryStatus uint8

const (
	RetryAdvanced RetryStatus = iota // more batches are ready
	RetryWaiting                     // the next batch cannot be published yet
	RetryFinished                    // the session must restart; the next publishes the remainder
)
