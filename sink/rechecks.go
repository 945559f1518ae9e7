package sink

import "time"

// rechecks holds the unwritable topics that have never existed, between their lookups. There can be many thousands, and
// no record waits for their results, so they take turns in one request per second and delay no other lookup.
type rechecks struct {
	queue []*topic
	due   time.Time
}

// take moves such topics out of waiting after their lookup.
func (r *rechecks) take(lookedUp map[string]*topic, waiting map[*topic]struct{}) {
	if len(r.queue) == 0 {
		r.due = time.Now().Add(maxLookupDelay)
	}

	for _, t := range lookedUp {
		_, continues := waiting[t]
		neverExisted := t.client == nil && t.denied.Load() == nil && t.createdAt.Load() == nil
		if continues && neverExisted && t.state() == topicUnwritable {
			delete(waiting, t)
			r.queue = append(r.queue, t)
		}
	}
}

// release returns the topics of the next request to waiting, if that is due.
func (r *rechecks) release(waiting map[*topic]struct{}) {
	if r.untilDue() > 0 {
		return
	}

	now := time.Now()
	n := min(len(r.queue), maxTopicsPerRequest)
	for _, t := range r.queue[:n] {
		t.due = now
		waiting[t] = struct{}{}
	}

	r.queue = r.queue[n:]
	r.due = now.Add(maxLookupDelay)
}

func (r *rechecks) untilDue() time.Duration {
	if len(r.queue) == 0 {
		return time.Hour
	}
	return time.Until(r.due)
}
