package simulation

import (
	"slices"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"walrelay/checkpoint"
)

// fault generates a random fault.
type fault func(*generator) Action

// theme selects a scenario's faults. Restricting them to one component makes related faults
// overlap.
func (g *generator) theme() []fault {
	switch g.IntN(5) {
	case 0:
		return kafkaFaults
	case 1:
		return postgresFaults
	case 2:
		return slices.Concat(relayFaults, kafkaFaults)
	}
	return slices.Concat(kafkaFaults, postgresFaults, relayFaults, relayFaults)
}

var produceErrors = []*kerr.Error{
	kerr.NotEnoughReplicas, kerr.NotLeaderForPartition, kerr.UnknownTopicOrPartition, kerr.KafkaStorageError, kerr.ThrottlingQuotaExceeded,
	kerr.LeaderNotAvailable, kerr.OutOfOrderSequenceNumber, kerr.UnknownProducerID, kerr.InvalidProducerEpoch,
	kerr.RequestTimedOut, kerr.NotEnoughReplicasAfterAppend,
	kerr.MessageTooLarge, kerr.TopicAuthorizationFailed, kerr.InvalidRecord, kerr.PolicyViolation, kerr.InvalidTopicException,
	kerr.RecordListTooLarge, kerr.UnknownServerError, kerr.CorruptMessage, kerr.ClusterAuthorizationFailed,
}

var requestErrors = []RequestError{
	{Key: kmsg.Metadata, Err: kerr.LeaderNotAvailable}, {Key: kmsg.Metadata, Err: kerr.UnknownTopicOrPartition},
	{Key: kmsg.Metadata, Err: kerr.TopicAuthorizationFailed},
	{Key: kmsg.CreateTopics, Err: kerr.NotController}, {Key: kmsg.CreateTopics, Err: kerr.RequestTimedOut},
	{Key: kmsg.CreateTopics, Err: kerr.PolicyViolation}, {Key: kmsg.CreateTopics, Err: kerr.TopicAuthorizationFailed},
	{Key: kmsg.DescribeConfigs, Err: kerr.TopicAuthorizationFailed}, {Key: kmsg.DescribeConfigs, Err: kerr.UnknownServerError},
	{Key: kmsg.InitProducerID, Err: kerr.CoordinatorNotAvailable}, {Key: kmsg.InitProducerID, Err: kerr.CoordinatorLoadInProgress},
	{Key: kmsg.InitProducerID, Err: kerr.UnknownServerError},
}

var kafkaFaults = []fault{
	func(g *generator) Action {
		w := pick(g, g.writes).Do.(Write)
		err := pick(g, []*kerr.Error{kerr.InvalidRecord, kerr.NotEnoughReplicas, kerr.UnknownServerError})
		return Refuse{Err: err, Seed: w.Seed, Row: g.IntN(max(1, w.Rows)), Count: g.IntN(3), For: g.between(time.Second, 30*time.Second)}
	},
	func(g *generator) Action {
		return ProduceError{Err: pick(g, produceErrors), Count: 1 + g.skewed(4), For: g.between(time.Second, 10*time.Second)}
	},
	func(g *generator) Action {
		return ProduceError{Err: pick(g, produceErrors), Count: 1, For: 10 * time.Second}
	},
	func(g *generator) Action {
		return ProduceError{Err: pick(g, produceErrors), For: g.between(100*time.Millisecond, 5*time.Second)}
	},
	func(g *generator) Action {
		a := pick(g, requestErrors)
		a.Count = 1 + g.IntN(3)
		a.For = g.between(time.Second, 10*time.Second)
		return a
	},
	func(g *generator) Action {
		return CloseTopic{Topic: pick(g, topics()), Exists: g.one(2), For: g.between(time.Second, 90*time.Second)}
	},
	func(g *generator) Action {
		return OfflinePartition{Topic: pick(g, topics()), For: g.between(time.Second, 90*time.Second)}
	},
	func(*generator) Action { return MoveLeaders{} },
	func(g *generator) Action {
		return IsolateLeader{Broker: g.IntN(3) - 1, For: g.between(time.Second, 70*time.Second)}
	},
	func(g *generator) Action {
		return SlowKafka{Delay: g.between(time.Millisecond, 2*time.Second), For: g.between(100*time.Millisecond, 10*time.Second)}
	},
	func(g *generator) Action { return CutKafka{Bytes: int64(g.skewed(20_000)), ToServer: g.one(2)} },
	func(g *generator) Action { return StallKafka{For: g.between(100*time.Millisecond, 25*time.Second)} },
	func(g *generator) Action {
		return Outage{Broker: -1, For: g.between(100*time.Millisecond, 20*time.Second)}
	},
	func(g *generator) Action {
		return Outage{Broker: g.IntN(3), For: g.between(100*time.Millisecond, 20*time.Second)}
	},
}

var postgresFaults = []fault{
	func(g *generator) Action { return LongTransaction{For: g.between(time.Second, 40*time.Second)} },
	func(g *generator) Action { return CutPostgres{Bytes: int64(g.skewed(50_000))} },
	func(g *generator) Action { return CutPostgres{Bytes: int64(g.skewed(2_000)), ToServer: true} },
	func(g *generator) Action {
		return StallPostgres{Relay: g.IntN(2), For: g.between(100*time.Millisecond, 40*time.Second)}
	},
	func(g *generator) Action { return Terminate{Replication: g.one(2)} },
	func(g *generator) Action {
		return Crash{Down: g.between(0, 5*time.Second), Recovery: g.between(0, 3*time.Second)}
	},
	func(g *generator) Action {
		return Stop{Timeout: g.between(time.Second, 30*time.Second), Down: g.between(0, 5*time.Second)}
	},
	func(g *generator) Action {
		if g.one(2) {
			return Restore{Age: g.between(0, 5*time.Second), Down: g.between(0, 3*time.Second)}
		}
		return Promote{Txns: g.skewed(8), Down: g.between(0, 3*time.Second), Bare: g.one(4), NoSlots: g.one(2)}
	},
	func(g *generator) Action {
		return LockRows{Rows: 1 + g.IntN(5), For: g.between(100*time.Millisecond, 10*time.Second)}
	},
	func(g *generator) Action { return LockTable{For: g.between(100*time.Millisecond, 10*time.Second)} },
	func(g *generator) Action { return HoldSlot{For: g.between(100*time.Millisecond, 10*time.Second)} },
	func(g *generator) Action {
		if g.one(3) {
			return FailStream{For: g.between(10*time.Millisecond, 5*time.Second)}
		}
		return AddColumn{Name: "extra"}
	},
	func(g *generator) Action { return Erase{Rows: 1 + g.IntN(5)} },
	func(g *generator) Action { return Housekeeping{Noise: g.skewed(50_000)} },
}

var relayFaults = []fault{
	func(g *generator) Action {
		return Blackout{Relay: g.IntN(2), Down: g.between(0, 5*time.Second), Recovery: g.between(0, 3*time.Second)}
	},
	func(g *generator) Action {
		return Unplug{Relay: g.IntN(2), For: g.between(100*time.Millisecond, 20*time.Second)}
	},
	func(g *generator) Action { return Kill{Relay: g.IntN(2), Down: g.between(0, 3*time.Second)} },
	func(g *generator) Action { return Kill{Relay: g.IntN(2), Down: g.between(0, 3*time.Second)} },
	func(g *generator) Action {
		return Term{Relay: g.IntN(2), Timeout: g.between(0, 12*time.Second), Down: g.between(0, 3*time.Second)}
	},
}

// setupFaults returns the faults that depend on the configuration. Without walrelay_state a relay
// cannot be paused, and needs an operator if it loses its slot, which only generateRecovery causes.
func setupFaults(s Setup) []fault {
	var faults []fault
	if !s.Default {
		faults = append(faults, func(*generator) Action { return Rename{Publication: "other"} })
	}
	if s.After == checkpoint.Mark {
		faults = append(faults, func(g *generator) Action { return Unmark{Rows: 1 + g.IntN(5)} })
	}
	if !s.State {
		return faults
	}

	faults = append(faults, func(g *generator) Action { return LockState{For: g.between(100*time.Millisecond, 20*time.Second)} })
	if !s.Default {
		faults = append(faults, func(*generator) Action { return ReplaceSlot{Name: "other"} })
	}

	faults = append(faults,
		func(*generator) Action { return DropSlot{} },
		func(*generator) Action { return LoseSlot{} },
		func(g *generator) Action { return LowDisk{For: g.between(time.Second, 20*time.Second)} },
		func(g *generator) Action { return WALBurst{For: g.between(time.Second, 10*time.Second)} },
		func(g *generator) Action { return Unpublish{For: g.between(100*time.Millisecond, 10*time.Second)} },
		func(*generator) Action { return ReplaceSlot{} },
		func(g *generator) Action { return Pause{For: g.between(time.Second, 20*time.Second)} },
	)
	if s.DeadLetters {
		faults = append(faults, func(g *generator) Action {
			return Pause{Topic: pick(g, topics()), For: g.between(time.Second, 20*time.Second)}
		})
	}
	return faults
}
