package simulation

import (
	"context"
	"errors"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"

	"walrelay/checkpoint"
	"walrelay/internal/conn/postgres"
	"walrelay/internal/engine/delivery"
	"walrelay/relay"
	"walrelay/sink"
	"walrelay/test/pgfake"
)

var errAny = errors.New("any error")

func haltAt(e *expected, cause error) error {
	return &delivery.PoisonError{Row: checkpoint.Row{RowID: e.row.ID, EventID: e.row.EventID}, Err: cause}
}

// signal records a SIGTERM to the first process.
func (s *scene) signal() {
	s.first.stopped.Store(true)
	s.first.stopRequested.Store(int64(tick().Sub(bubbleStart)))
}

var exitBoundaries = []boundary{
	{exitAtPoison, Progress, "it has a dead-letter table", func(s *scene, within bool) {
		s.setup.DeadLetters = !within
		s.checkExit(s.first, haltAt(s.commit(Unroutable), errAny))
	}},
	{exitAtPoison, Progress, "its settings make the row valid", func(s *scene, within bool) {
		s.configure(s.first, Settings{"OUTBOX_COLUMN_TOPIC": either(within, "", "-")})
		s.checkExit(s.first, haltAt(s.commit(Unroutable), errAny))
	}},
	{exitAtOversized, Progress, "the table has the row", func(s *scene, within bool) {
		s.setup.DeadLetters = true
		e := s.commit(Huge)
		if within {
			s.pg.DeleteRow(e.row.ID)
		}
		s.checkExit(s.first, haltAt(e, errAny))
	}},
	{exitAtRejection, Progress, "rejected for another relay", func(s *scene, within bool) {
		r := s.send(either(within, s.first, s.second), s.event())
		r.attempt.err = kerr.InvalidRecord
		s.checkExit(s.first, haltAt(r.expected, kerr.InvalidRecord))
	}},
	{exitAtTopic, Progress, "the fault ended before the start", func(s *scene, within bool) {
		s.excuse(exitTopic, either(within, time.Minute, 0))
		s.checkExit(s.first, haltAt(s.event(), &sink.TopicError{Err: errAny}))
	}},
	{exitAtPause, Progress, "the pause ended before the start", func(s *scene, within bool) {
		s.configure(s.first, Settings{"RELAY_ON_POISON": string(relay.Halt)})
		s.excuse(exitPause, either(within, time.Minute, 0))
		s.checkExit(s.first, &delivery.PausedError{})
	}},
	{exitAtDeadLetters, Progress, "there are none", func(s *scene, within bool) {
		s.configure(s.first, Settings{"RELAY_ON_POISON": string(relay.Halt)})
		if e := s.event(); within {
			s.pg.DeadLetterRow(e.row.ID)
		}
		s.checkExit(s.first, &postgres.FatalError{Reason: "dead letters wait in the table"})
	}},
	{exitAtKafkaError, Progress, "long after the fault", func(s *scene, within bool) {
		s.excuse(exitFatal, time.Minute)
		time.Sleep(either(within, time.Second, time.Minute))
		s.checkExit(s.first, kerr.ClusterAuthorizationFailed)
	}},
	{exitAtStreamError, Progress, "it can poll", func(s *scene, within bool) {
		s.first.mode = either(within, relay.WAL, relay.Auto)
		s.excuse(exitMode, time.Minute)
		s.checkExit(s.first, &postgres.ModeError{Cause: postgres.CauseNoProgress})
	}},
	{exitInGap, Progress, "the disk is low, but the slot is usable", func(s *scene, within bool) {
		either(within, s.openGap, s.threatenGap)(time.Minute)
		s.checkExit(s.first, &postgres.ModeError{Cause: postgres.CauseSlotLost})
	}},
	{exitInGap, Progress, "the gap ended many round trips ago", func(s *scene, within bool) { // seed 452081344
		s.gaps = []gap{{interval: lasting(0)}}
		s.setup.Delay = either(within, 100*time.Millisecond, time.Millisecond)
		tick()
		s.checkExit(s.first, &postgres.ModeError{Cause: postgres.CauseSlotLost})
	}},
	{exitInGap, Progress, "another relay has been stalled since the gap", func(s *scene, within bool) {
		s.gaps = []gap{{interval: lasting(time.Millisecond)}}
		s.stalls = []stall{{interval: lasting(time.Second), host: either(within, s.first, s.second).host}}
		tick()
		s.checkExit(s.first, &postgres.ModeError{Cause: postgres.CauseSlotLost})
	}},
	{exitInGap, Progress, "a fatal error with mark", func(s *scene, within bool) {
		s.first.after = either(within, checkpoint.Keep, checkpoint.Mark)
		s.openGap(0)
		s.checkExit(s.first, &postgres.FatalError{})
	}},
	{exitLeavingKeep, Progress, "the failover is still to come", func(s *scene, within bool) {
		s.setup.After = checkpoint.Keep
		s.setup.LeavesKeep = true
		s.plan.Steps = []Step{{time.Hour, Promote{}}}
		s.promoted = within
		s.checkExit(s.first, &postgres.FatalError{Remedy: "set RELAY_AFTER_PUBLISH=keep again"})
	}},
	{exitAtBacklog, Progress, "one row fewer", func(s *scene, within bool) {
		s.pg.Commit(make([]pgfake.Row, maxFirstBacklog+either(within, 1, 0))...)
		s.checkExit(s.first, &postgres.FatalError{Reason: "more than 10000 unpublished rows"})
	}},
	{secondSignal, Progress, "only one", func(s *scene, within bool) {
		s.signal()
		s.first.aborted.Store(within)
		s.checkExit(s.first, errAny)
	}},
	{shutdownExpired, Progress, "just before the timeout", func(s *scene, within bool) {
		s.signal()
		time.Sleep(defaultShutdownTimeout - either(within, 0, time.Millisecond))
		s.checkExit(s.first, errAny)
	}},
	{shutdownExpired, Progress, "the SIGTERM that ends the scenario", func(s *scene, within bool) {
		s.configure(s.first, Settings{"RELAY_SHUTDOWN_TIMEOUT": "0s"})
		s.first.last.Store(true)
		s.first.stopped.Store(within)
		s.checkExit(s.first, errAny)
	}},
	{shutdownFailed, Progress, "the failure was long before", func(s *scene, within bool) {
		_, err := s.postgresNet.From(s.first.host)(context.Background(), "tcp", postgresAddress) // nothing listens
		time.Sleep(either(within, 0, serverCheckInterval))
		s.signal()
		s.checkExit(s.first, err)
	}},
	{shutdownFailed, Progress, "the topic was missing long before", func(s *scene, within bool) {
		s.excuse(exitTopic, time.Second)
		time.Sleep(either(within, 0, time.Second+serverCheckInterval))
		s.signal()
		s.checkExit(s.first, &delivery.PublishError{Err: &sink.TopicError{Err: kerr.UnknownTopicOrPartition}})
	}},
	{shutdownAtPoison, Progress, "the row is already a dead letter", func(s *scene, within bool) {
		e := s.commit(Huge)
		hook{s.ledger, s.first}.Received(e.row.EventID)
		if !within {
			s.pg.DeadLetterRow(e.row.ID)
		}
		s.signal()
		s.checkExit(s.first, &delivery.PublishError{Err: errAny})
	}},
	{shutdownAtPoison, Progress, "the session has ended for another reason", func(s *scene, within bool) {
		hook{s.ledger, s.first}.Received(s.commit(Huge).row.EventID)
		s.signal()
		s.checkExit(s.first, either[error](within, &delivery.PublishError{Err: errAny}, errAny))
	}},
	{shutdownFailed, Progress, "the abandoned record was not overdue", func(s *scene, within bool) {
		s.signal()
		a := s.send(s.first, s.event()).attempt
		a.produced = a.answered.Add(-overdueAge + either(within, 0, time.Millisecond))
		a.err = kgo.ErrClientClosed
		s.checkExit(s.first, errAny)
	}},
	{shutdownFailed, Progress, "the failure was another relay's", func(s *scene, within bool) {
		s.signal()
		s.send(either(within, s.first, s.second), s.event()).attempt.err = kerr.NotEnoughReplicas
		s.checkExit(s.first, errAny)
	}},
}
