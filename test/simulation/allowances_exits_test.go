package simulation

import (
	"context"
	"errors"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"

	"walrelay/checkpoint"
	"walrelay/delivery"
	"walrelay/postgres"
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
	{allowance: exitAtPoison, guarantee: Progress, neighbour: "it has a dead-letter table", check: func(s *scene, within bool) {
		s.setup.DeadLetters = !within
		s.checkExit(s.first, haltAt(s.commit(Unroutable), errAny))
	}},
	{allowance: exitAtPoison, guarantee: Progress, neighbour: "its settings make the row valid", check: func(s *scene, within bool) {
		s.configure(s.first, Settings{"OUTBOX_COLUMN_TOPIC": either(within, "", "-")})
		s.checkExit(s.first, haltAt(s.commit(Unroutable), errAny))
	}},
	{allowance: exitAtOversized, guarantee: Progress, neighbour: "the table has the row", check: func(s *scene, within bool) {
		s.setup.DeadLetters = true
		e := s.commit(Huge)
		if within {
			s.pg.DeleteRow(e.row.ID)
		}
		s.checkExit(s.first, haltAt(e, errAny))
	}},
	{allowance: exitAtRejection, guarantee: Progress, neighbour: "rejected for another relay", check: func(s *scene, within bool) {
		r := s.send(either(within, s.first, s.second), s.event())
		r.attempt.err = kerr.InvalidRecord
		s.checkExit(s.first, haltAt(r.expected, kerr.InvalidRecord))
	}},
	{allowance: exitAtTopic, guarantee: Progress, neighbour: "the fault ended before the start", check: func(s *scene, within bool) {
		s.excuse(exitTopic, either(within, time.Minute, 0))
		s.checkExit(s.first, haltAt(s.event(), &sink.TopicError{Err: errAny}))
	}},
	{allowance: exitAtPause, guarantee: Progress, neighbour: "the pause ended before the start", check: func(s *scene, within bool) {
		s.configure(s.first, Settings{"RELAY_ON_POISON": string(relay.Halt)})
		s.excuse(exitPause, either(within, time.Minute, 0))
		s.checkExit(s.first, &delivery.PausedError{})
	}},
	{allowance: exitAtDeadLetters, guarantee: Progress, neighbour: "there are none", check: func(s *scene, within bool) {
		s.configure(s.first, Settings{"RELAY_ON_POISON": string(relay.Halt)})
		if e := s.event(); within {
			s.pg.DeadLetterRow(e.row.ID)
		}
		s.checkExit(s.first, &postgres.FatalError{Reason: "dead letters wait in the table"})
	}},
	{allowance: exitAtKafkaError, guarantee: Progress, neighbour: "long after the fault", check: func(s *scene, within bool) {
		s.excuse(exitFatal, time.Minute)
		time.Sleep(either(within, time.Second, time.Minute))
		s.checkExit(s.first, kerr.ClusterAuthorizationFailed)
	}},
	{allowance: exitAtStreamError, guarantee: Progress, neighbour: "it can poll", check: func(s *scene, within bool) {
		s.first.mode = either(within, relay.WAL, relay.Auto)
		s.excuse(exitMode, time.Minute)
		s.checkExit(s.first, &postgres.ModeError{Cause: postgres.CauseNoProgress})
	}},
	{allowance: exitInGap, guarantee: Progress, neighbour: "the disk is low, but the slot is usable", check: func(s *scene, within bool) {
		either(within, s.openGap, s.threatenGap)(time.Minute)
		s.checkExit(s.first, &postgres.ModeError{Cause: postgres.CauseSlotLost})
	}},
	{allowance: exitInGap, guarantee: Progress, neighbour: "the gap ended many round trips ago", check: func(s *scene, within bool) { // seed 452081344
		s.gaps = []gap{{interval: lasting(0)}}
		s.setup.Delay = either(within, 100*time.Millisecond, time.Millisecond)
		tick()
		s.checkExit(s.first, &postgres.ModeError{Cause: postgres.CauseSlotLost})
	}},
	{allowance: exitInGap, guarantee: Progress, neighbour: "another relay has been stalled since the gap", check: func(s *scene, within bool) {
		s.gaps = []gap{{interval: lasting(time.Millisecond)}}
		s.stalls = []stall{{interval: lasting(time.Second), host: either(within, s.first, s.second).host}}
		tick()
		s.checkExit(s.first, &postgres.ModeError{Cause: postgres.CauseSlotLost})
	}},
	{allowance: exitInGap, guarantee: Progress, neighbour: "a fatal error with mark", check: func(s *scene, within bool) {
		s.first.after = either(within, checkpoint.Keep, checkpoint.Mark)
		s.openGap(0)
		s.checkExit(s.first, &postgres.FatalError{})
	}},
	{allowance: exitLeavingKeep, guarantee: Progress, neighbour: "the failover is still to come", check: func(s *scene, within bool) {
		s.setup.After = checkpoint.Keep
		s.setup.LeavesKeep = true
		s.plan.Steps = []Step{{At: time.Hour, Do: Promote{}}}
		s.promoted = within
		s.checkExit(s.first, &postgres.FatalError{Remedy: "set RELAY_AFTER_PUBLISH=keep again"})
	}},
	{allowance: exitAtBacklog, guarantee: Progress, neighbour: "one row fewer", check: func(s *scene, within bool) {
		s.pg.Commit(make([]pgfake.Row, maxFirstBacklog+either(within, 1, 0))...)
		s.checkExit(s.first, &postgres.FatalError{Reason: "more than 10000 unpublished rows"})
	}},
	{allowance: secondSignal, guarantee: Progress, neighbour: "only one", check: func(s *scene, within bool) {
		s.signal()
		s.first.aborted.Store(within)
		s.checkExit(s.first, errAny)
	}},
	{allowance: shutdownExpired, guarantee: Progress, neighbour: "just before the timeout", check: func(s *scene, within bool) {
		s.signal()
		time.Sleep(defaultShutdownTimeout - either(within, 0, time.Millisecond))
		s.checkExit(s.first, errAny)
	}},
	{allowance: shutdownExpired, guarantee: Progress, neighbour: "the SIGTERM that ends the scenario", check: func(s *scene, within bool) {
		s.configure(s.first, Settings{"RELAY_SHUTDOWN_TIMEOUT": "0s"})
		s.first.last.Store(true)
		s.first.stopped.Store(within)
		s.checkExit(s.first, errAny)
	}},
	{allowance: shutdownFailed, guarantee: Progress, neighbour: "the failure was long before", check: func(s *scene, within bool) {
		_, err := s.postgresNet.From(s.first.host)(context.Background(), "tcp", postgresAddress) // nothing listens
		time.Sleep(either(within, 0, serverCheckInterval))
		s.signal()
		s.checkExit(s.first, err)
	}},
	{allowance: shutdownFailed, guarantee: Progress, neighbour: "the topic was missing long before", check: func(s *scene, within bool) {
		s.excuse(exitTopic, time.Second)
		time.Sleep(either(within, 0, time.Second+serverCheckInterval))
		s.signal()
		s.checkExit(s.first, &delivery.PublishError{Err: &sink.TopicError{Err: kerr.UnknownTopicOrPartition}})
	}},
	{allowance: shutdownAtPoison, guarantee: Progress, neighbour: "the row is already a dead letter", check: func(s *scene, within bool) {
		e := s.commit(Huge)
		hook{l: s.ledger, process: s.first}.Received(e.row.EventID)
		if !within {
			s.pg.DeadLetterRow(e.row.ID)
		}
		s.signal()
		s.checkExit(s.first, &delivery.PublishError{Err: errAny})
	}},
	{allowance: shutdownAtPoison, guarantee: Progress, neighbour: "the session has ended for another reason", check: func(s *scene, within bool) {
		hook{l: s.ledger, process: s.first}.Received(s.commit(Huge).row.EventID)
		s.signal()
		s.checkExit(s.first, either[error](within, &delivery.PublishError{Err: errAny}, errAny))
	}},
	{allowance: shutdownFailed, guarantee: Progress, neighbour: "the abandoned record was not overdue", check: func(s *scene, within bool) {
		s.signal()
		a := s.send(s.first, s.event()).attempt
		a.produced = a.answered.Add(-overdueAge + either(within, 0, time.Millisecond))
		a.err = kgo.ErrClientClosed
		s.checkExit(s.first, errAny)
	}},
	{allowance: shutdownFailed, guarantee: Progress, neighbour: "the failure was another relay's", check: func(s *scene, within bool) {
		s.signal()
		s.send(either(within, s.first, s.second), s.event()).attempt.err = kerr.NotEnoughReplicas
		s.checkExit(s.first, errAny)
	}},
}
