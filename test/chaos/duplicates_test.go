package chaos

import (
	"fmt"
	"sort"
	"time"
)

// maxDuplicates is the documented maximum number of events resent after one crash or reconnect.
const maxDuplicates = 16384

// episode lasts from the start of one scheduled fault to the start of the next.
type episode struct {
	kind          string
	began         time.Time
	interruptions int // faults that may cause duplicates
	restarts      int // PostgreSQL restarts, which cause duplicates only of a polled batch, or if the leader changes
}

// count records a fault that was injected during the episode.
func (e *episode) count(kind string) {
	switch kind {
	case "SIGTERM", "poison row", "dead letter retried", "long transaction", "rows locked", "walsender stalled", "services cut off",
		"Kafka: latency", "PostgreSQL: latency":
		// These must not cause duplicates. If a SIGTERM cannot drain in-flight events, terminate
		// counts an interruption separately.
	case "PostgreSQL fast restart", "PostgreSQL immediate restart":
		e.restarts++
	default:
		e.interruptions++
	}
}

// excessDuplicates describes the duplicates that the injected faults do not account for.
func excessDuplicates(episodes []*episode, duplicates []duplicate) (excess []string) {
	type eventIn struct {
		*episode
		*event
	}

	total := map[*episode]int{}
	copies := map[eventIn]int{}
	for _, d := range duplicates {
		at := d.again.at
		if d.previous.at.After(at) { // the earlier request arrived second
			at = d.previous.at
		}

		next := sort.Search(len(episodes), func(i int) bool { return episodes[i].began.After(at) })
		e := episodes[max(next-1, 0)]
		causes := e.interruptions

		// A restart can fall between the acknowledgement of a polled batch and its marks.
		unmarked := d.previous.fromTable && d.previous.at.Sub(e.began).Abs() < time.Second
		if d.changedLeader() || unmarked {
			causes += e.restarts
		}

		total[e]++
		copies[eventIn{e, d.event}]++
		// Allow two duplicates of an event per fault, since a long fault can interrupt both relays.
		if n := copies[eventIn{e, d.event}]; n > 2*causes || total[e] > causes*maxDuplicates {
			excess = append(excess, fmt.Sprintf("duplicate %d of %v during %q with %d interruptions", n, d.event, e.kind, causes))
		}
	}
	return excess
}
