package memory

import (
	"fmt"

	"walrelay/internal/size"
)

// A Kafka client retains about 8 KiB for each topic that it has produced to, and 1.2 KiB for each of
// the topic's partitions. Fragmentation and the garbage collector's headroom triple that.
const (
	perTopic     = 24 << 10
	perPartition = 4 << 10

	// The limit grows in multiples of step.
	step = 8 << 20

	// headroom is added to a default limit, but not to the buffers that derive from it. Once the marks lag, those
	// buffers are full, and without it the garbage collector would run constantly.
	headroom = 8 << 20
)

// budget holds what determines the memory limit of a process.
type budget struct {
	configured size.Bytes // RELAY_MEMORY_LIMIT, or standard
	standard   size.Bytes // the default for the process's relays, apart from their topics
	explicit   bool       // RELAY_MEMORY_LIMIT is set
	goLimit    size.Bytes // GOMEMLIMIT, or 0
	container  size.Bytes // the cgroup's limit, or 0

	topics, partitions int        // summed over all Kafka clients
	deadLetters        size.Bytes // summed over all relays
}

func (b budget) topicBytes() size.Bytes {
	return size.Bytes(b.topics)*perTopic + size.Bytes(b.partitions)*perPartition
}

// preferred returns the limit that leaves room for the topics, to the nearest step.
func (b budget) preferred() size.Bytes { return b.standard + (b.topicBytes()+step/2)/step*step }

// needed returns the limit below which the relay warns. It rounds down, because a shortfall of less
// than a step costs some CPU, but is no reason to ask for a change of the deployment.
func (b budget) needed() size.Bytes { return b.standard + b.topicBytes()/step*step }

// limit returns the memory limit of the process. Only a default grows, and only to two thirds of the
// container's limit, which also counts kernel memory and the page cache.
func (b budget) limit() size.Bytes {
	switch {
	case b.explicit:
		return b.configured
	case b.container > 0:
		return max(b.configured, min(b.preferred()+headroom, b.container/3*2))
	}
	return b.preferred() + headroom
}

// limitWithDeadLetters also raises an explicit limit that has no room for them. They cannot be freed, so a lower
// limit would save little memory, and keep the garbage collector running.
func (b budget) limitWithDeadLetters() size.Bytes {
	raised := min(b.limit(), b.preferred()) + b.deadLetters/step*step
	if b.container > 0 {
		raised = min(raised, b.container/3*2)
	}
	return max(b.limit(), raised)
}

// remedy returns what to set if the topics need more memory than the process may use, and otherwise "".
func (b budget) remedy() string {
	needed := b.needed()
	container := fmt.Sprintf("give the container at least %v", needed/2*3)
	switch {
	case needed == b.standard:
		return ""
	case b.goLimit > 0 && b.goLimit < needed-outsideHeap:
		return fmt.Sprintf("set GOMEMLIMIT=%dMiB", (needed-outsideHeap-1)>>20+1)
	case b.goLimit > 0 || b.limit() >= needed:
		return ""
	case !b.explicit:
		return container
	case b.container > 0 && b.container < needed/2*3:
		return fmt.Sprintf("set RELAY_MEMORY_LIMIT=%v and %s", needed, container)
	}
	return fmt.Sprintf("set RELAY_MEMORY_LIMIT=%v", needed)
}
