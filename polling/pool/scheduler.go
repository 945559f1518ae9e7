package pool

import (
	"slices"
	"time"
)

// work is what a table will do in the turn that it requests.
type work uint8

const (
	resuming   work = iota // it completes a batch or a session, which frees memory or a lock
	continuing             // it continues a session that holds the advisory lock
	starting               // it opens a session, which takes about twenty round trips

	kindsOfWork
)

// scheduler orders the requests for the turns of a worker. Each kind of work is served first come, first
// served, and resuming precedes the other two.
//
// Polls and starts share the worker's time equally while both are waiting. With priority for polls, a few
// busy tables would keep the others from starting. With one poll per start, a table would wait for as many
// starts as there are busy tables.
type scheduler struct {
	queues  [kindsOfWork][]*Table
	current work          // of the last turn that was granted
	credit  time.Duration // how long polls may go on before the next start; if negative, the reverse
}

func (s *scheduler) add(t *Table, w work) { s.queues[w] = append(s.queues[w], t) }

func (s *scheduler) remove(t *Table) {
	for w, queue := range s.queues {
		s.queues[w] = slices.DeleteFunc(queue, func(other *Table) bool { return other == t })
	}
}

// next removes and returns the table whose turn is next, or nil. Unless all is set, it considers only the
// tables that are resuming.
func (s *scheduler) next(all bool) *Table {
	// The chosen kind forgets its debt, which the other has not claimed. Otherwise an hour of polls would
	// entitle starts to an hour.
	switch polls, starts := len(s.queues[continuing]) > 0, len(s.queues[starting]) > 0; {
	case len(s.queues[resuming]) > 0:
		s.current = resuming
	case all && polls && (s.credit > 0 || !starts):
		s.current = continuing
		s.credit = max(s.credit, 0)
	case all && starts:
		s.current = starting
		s.credit = min(s.credit, 0)
	default:
		return nil
	}

	queue := s.queues[s.current]
	t := queue[0]
	queue[0] = nil
	s.queues[s.current] = queue[1:]
	return t
}

// charge records the duration of the last turn. Resuming counts as polling, since it marks the polled rows.
func (s *scheduler) charge(took time.Duration) {
	took = max(took, time.Microsecond) // the two kinds alternate even if the clock is coarse
	if s.current == starting {
		s.credit += took
	} else {
		s.credit -= took
	}
}
