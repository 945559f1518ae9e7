package topicdelay

import (
	"errors"
	"fmt"
	"strings"

	"walrelay/internal/commalist"
)

// Many is the number of missing topics above which a bug in their names is the likely cause. Advice lists no more topics.
const Many = 10

// FloodAdvice is the fix for a writer that names ever new topics.
const FloodAdvice = "if the topics' names are unintended, fix the writer, and then correct and retry any dead letters"

const (
	rejectionAdvice = "fix the writer, or the setting of the topic or broker that rejects the records"
	runbook         = "docs/operate/runbook.md#one-topic-delays-the-others"
)

// Report describes the topics that share a cause.
type Report struct {
	Cause  Cause
	Topics []string
	err    error // of the first topic
}

// Group combines the result of Tracker.Current.
func Group(delays []Delay) (reports []Report) {
	for i, d := range delays {
		if i == 0 || delays[i-1].Cause != d.Cause {
			reports = append(reports, Report{Cause: d.Cause, err: d.Err})
		}
		last := &reports[len(reports)-1]
		last.Topics = append(last.Topics, d.Topic)
	}
	return reports
}

func (r Report) String() string {
	if r.Cause == Series {
		return fmt.Sprintf("events keep naming new topics that the relay cannot write to, such as %v", r.err)
	}

	topics := "topic " + List(r.Topics)
	if len(r.Topics) > 1 {
		topics = "topics " + List(r.Topics)
	}

	problems := [...]string{
		Rejected:      "Kafka keeps rejecting records of",
		DeniedSubject: "the schema registry denies the subject of",
		NoSchema:      "the schema registry fails for",
		Unwritable:    "the relay cannot write to",
		Partition:     "a partition is unavailable in",
	}

	return fmt.Sprintf("%s %s: %v", problems[r.Cause], topics, r.err)
}

// Advice returns the next step. command builds a command line, and canPause is whether the relay can store the rows of a paused topic.
func (r Report) Advice(command func(args string) string, canPause bool) string {
	// If several topics reject records, all may do so.
	confined := (r.Cause == Rejected && len(r.Topics) == 1) || (r.Cause == DeniedSubject && len(r.Topics) <= Many)
	switch {
	case confined && canPause:
		return command("pause --topic "+strings.Join(r.Topics, " --topic ")) + "  # frees the other topics; resume only after the cause is fixed"
	case r.Cause == Rejected && canPause:
		return rejectionAdvice + "; unless all topics fail, pause these meanwhile: see " + runbook
	case r.Cause == Rejected:
		return rejectionAdvice
	case r.Cause == DeniedSubject:
		return "grant the relay read access to the subject"
	case r.Cause == NoSchema:
		return "restore the registry, or the relay's access to it; if only this subject fails, see " + runbook
	case r.Cause == Partition:
		return PartitionAdvice(r.err, "restore the partition's brokers")
	case r.Cause == Series, len(r.Topics) > Many:
		return FloodAdvice + "; otherwise create the topics, or grant access to them"
	}
	return "create the topic, or grant the relay's user access to it"
}

// TooFewReplicas is the error of a topic that rejects every record although all its replicas are in sync.
type TooFewReplicas struct {
	Replicas, MinInSync int
	Remedy              string
}

func (e *TooFewReplicas) Error() string {
	return fmt.Sprintf("its replication factor is %d, and min.insync.replicas is %d", e.Replicas, e.MinInSync)
}

// RemovedBrokersAdvice follows the advice to restart the brokers of a topic with too few in-sync replicas. Kafka assigns
// replicas to every registered broker, and nothing shows whether one that is stopped will return.
const RemovedBrokersAdvice = "if the brokers were removed permanently, lower the topic's min.insync.replicas, and keep new topics off them: " +
	"unregister them (kafka-cluster.sh unregister), or set KAFKA_TOPIC_REPLICATION_FACTOR to the number of remaining brokers"

// TooFewInSync is the error of a partition that has a leader, but lacks other replicas.
type TooFewInSync struct{ Partition, InSync, MinInSync int }

func (e *TooFewInSync) Error() string {
	return fmt.Sprintf("partition %d has %d in-sync replicas, and min.insync.replicas is %d", e.Partition, e.InSync, e.MinInSync)
}

// PartitionAdvice returns the fix for an unavailable partition, which is forOutage unless its settings are at fault.
func PartitionAdvice(err error, forOutage string) string {
	if tooFew, ok := errors.AsType[*TooFewReplicas](err); ok {
		return tooFew.Remedy
	}
	if errors.As(err, new(*TooFewInSync)) {
		return forOutage + "; " + RemovedBrokersAdvice
	}
	return forOutage
}

// First returns the topics that a message lists.
func First(topics []string) []string { return topics[:min(len(topics), Many)] }

// List names the first topics, and counts the rest.
func List(topics []string) string { return commalist.Join(topics, Many) }
