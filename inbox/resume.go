package inbox

import (
	"cmp"
	"context"
	"fmt"
	"regexp"
	"slices"
	"strings"

	"github.com/twmb/franz-go/pkg/kgo"
)

// Kafka deletes the offsets of a group that has had no members for a week. The consumer then starts like a new one, which
// repeats the effects of events whose claims have been pruned. The database's position prevents that.

// unknownTopicID is the id of every topic before Kafka 2.8.
var unknownTopicID = strings.Repeat("0", 32)

// formerPosition is what is known about a partition that has a position in the database, but no committed offset.
type formerPosition struct {
	offset           int64
	pruned           bool // claims of earlier events have been deleted
	logStart, logEnd int64
}

// resumes reports whether p must continue at its former position. A start that the caller's hook has chosen is a reset.
func (f formerPosition) resumes(p *position) bool {
	return f.pruned && p.topicID != unknownTopicID && f.offset <= f.logEnd && !p.startByHook
}

// resume decides where the partitions without a committed offset start. It returns those of positions that need not wait any longer.
func (r *rewinder[Tx]) resume(ctx context.Context, positions []*position, db storedPositions) ([]*position, error) {
	expired := r.queues.positionsWhere(func(p *position) bool {
		_, found := db.find(p)
		return p.uncommitted && found && slices.Contains(positions, p)
	})
	if expired == nil {
		return positions, nil
	}

	starts, startErr := listOffsets(ctx, r.client.Client, expired, logStart)
	ends, endErr := listOffsets(ctx, r.client.Client, expired, logEnd)
	described := map[bool][]string{}
	for _, p := range expired {
		has, _ := db.find(p)
		start, hasStart := starts[p.id]
		end, hasEnd := ends[p.id]
		former := formerPosition{offset: has.Offset, pruned: db.pruned[p.key()] || has.At == prunedAt, logStart: start, logEnd: end}
		if !hasStart || !hasEnd || (db.pruning && !former.pruned) {
			positions = slices.DeleteFunc(positions, func(other *position) bool { return other == p })
			continue
		}

		resumes := former.resumes(p)
		r.queues.startAfter(r.client.Client, p, former)
		if former.offset != start { // otherwise the position makes no difference
			described[resumes] = append(described[resumes], fmt.Sprintf("%s/%d (position %d)", p.id.topic, p.id.number, former.offset))
		}
	}

	r.reportExpired(described[true], described[false])
	if err := cmp.Or(startErr, endErr); err != nil {
		return positions, fmt.Errorf("look up the partitions' offsets: %w", err)
	}
	return positions, nil
}

// startAfter moves p to its former position, or else looks for a gap between that and its start.
func (d *dispatcher) startAfter(client *kgo.Client, p *position, former formerPosition) {
	d.mu.Lock()
	defer d.mu.Unlock()

	owner := d.ownerLocked(p)
	if owner == nil || former.offset > former.logEnd { // the position would be of another log
		return
	}
	if former.resumes(p) {
		p.seekTo(former.offset)
		d.discardLocked(client, owner)
		return
	}

	first := p.next
	fetchedTo := p.gaps.unread
	p.gaps.unread = former.offset
	p.gaps.skipTo(former.logStart, skippedDeleted)

	chosen := p.startByHook || p.start != kgo.NewOffset().AtStart()
	switch {
	case chosen && first != noOffset:
		p.gaps.skipTo(first, skippedByStart)
	case p.start == kgo.NewOffset().AtEnd():
		p.gaps.skipTo(former.logEnd, skippedByStart) // there may be no first record for a long time
	default:
		p.gaps.startMayPass = chosen
	}
	p.gaps.unread = max(p.gaps.unread, fetchedTo)
}

func (r *rewinder[Tx]) reportExpired(resumed, restarted []string) {
	const message = "the group has no offsets, but the database has positions, as if Kafka had expired the offsets; "
	if restarted != nil {
		r.log.Warn(message+"starting like a new group, which skips the events whose ids the inbox still has", "partitions", restarted)
	}
	if resumed != nil {
		r.log.Warn(message+"continuing there, because the ids of earlier events have been pruned", "partitions", resumed,
			"remedy", "to start afresh instead, stop the consumers, delete the group's offsets, and run the statement",
			"statement", fmt.Sprintf("DELETE FROM %s WHERE consumer = %s AND consumer_group = %s",
				withoutNeedlessQuotes(r.inbox.positionTable), literal(r.inbox.consumer), literal(r.client.group)))
	}
}

// publicPlainName matches a name that needs no quotes, which a log would escape. After a dot, even a keyword needs none.
var publicPlainName = regexp.MustCompile(`^"(public)"\."([a-z_][a-z0-9_]*)"$`)

func withoutNeedlessQuotes(name string) string {
	return publicPlainName.ReplaceAllString(name, "$1.$2")
}

func literal(text string) string { return "'" + strings.ReplaceAll(text, "'", "''") + "'" }
