package audit

import (
	"bufio"
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"slices"
	"time"

	"walrelay/cmd/walrelay/internal/reader"
	"walrelay/internal/engine/handover"
)

// Absent lists the rows that a gap may have missed and that were not found on Kafka. Close it after use.
type Absent struct {
	Missing   IDList
	Undecided IDList
	Found     int64
	Reasons   []string // why rows are undecided

	candidates handover.Candidates
	oldest     int64 // the lowest Row.At among them
}

// FindAbsent audits the candidates of a recovery, whatever their age. It ignores Options.Since and Options.Until.
func FindAbsent(ctx context.Context, o Options, c handover.Candidates) (*Absent, error) {
	defer o.Line.Clear()
	o.Until, o.Examples = time.Now(), 0
	a, err := newAudit(o)
	if err != nil {
		return nil, err
	}
	a.absent = &Absent{candidates: c, oldest: reader.NoTime}
	if err := a.auditShard(ctx, shard{count: 1}); err != nil {
		a.absent.Close()
		return nil, err
	}
	a.absent.explain(&a.report)
	return a.absent, nil
}

// Close removes the temporary files.
func (a *Absent) Close() {
	a.Missing.file.close()
	a.Undecided.file.close()
}

func (a *Absent) explain(r *Report) {
	reason := func(n int64, format string, args ...any) {
		if n > 0 {
			a.Reasons = append(a.Reasons, fmt.Sprintf("%d: ", n)+fmt.Sprintf(format, args...))
		}
	}
	absent, unknown := r.Unroutable, int64(0)
	for _, t := range r.Topics {
		absent, unknown = absent+t.Missing, unknown+t.Unknown
		reason(t.unknownBy[retention], "the retention of topic %s may have deleted their records", t.Topic)
		reason(t.unknownBy[compaction], "the compaction of topic %s may have removed their records", t.Topic)
	}
	reason(absent-a.Missing.n, "the relay may have skipped them at its first start, because it has not recorded which rows are newer")
	reason(a.Missing.n+a.Undecided.n-absent-unknown, "Kafka has a record with their event id, but with another topic, key or value")
	a.Found = r.Rows - a.Missing.n - a.Undecided.n
}

// selectCandidates selects the rows that handover.Candidates describes.
func (a *Absent) selectCandidates(ctx context.Context, t *reader.Reader, sel *reader.Selection) (err error) {
	sel.Where, err = t.ExceptDeadLetters(ctx, "("+t.Outbox.PendingSQL(t.Server)+")")
	if h := a.candidates.Horizon; h.XID != 0 {
		sel.Where = reader.And(h.NewerSQL("t"), sel.Where)
	}
	sel.Published = "true"
	return err
}

// since returns the time from which the topics must be read. Without created_at that is their start,
// because an update or a rewrite of the table makes an old row a candidate.
func (a *Absent) since(hasCreatedAt bool) time.Time {
	if !hasCreatedAt {
		return time.UnixMilli(0)
	}
	if h := a.candidates.Horizon; h.XID != 0 {
		return time.UnixMicro(min(a.oldest, h.At*1e6))
	}
	return time.UnixMicro(min(a.oldest, time.Now().UnixMicro()))
}

// add lists a row without a record. certain means that Kafka would still have one. A nil Absent does nothing.
func (a *Absent) add(id []byte, certain bool) error {
	switch {
	case a == nil:
		return nil
	case certain && a.candidates.Horizon.XID != 0:
		return a.Missing.add(id)
	}
	return a.Undecided.add(id)
}

// mark returns a function that removes the rows added since, and reports whether it could.
func (a *Absent) mark() (rewind func() bool) {
	if a == nil {
		return func() bool { return true }
	}
	before := *a
	return func() bool {
		if a.Missing.file.size+a.Undecided.file.size > 0 {
			return false
		}
		*a = before
		return true
	}
}

// checkUnblocked fails if an open transaction hides records. If it commits, its rows would be published twice.
func (p *pass) checkUnblocked() error {
	if i := slices.IndexFunc(p.partitions, func(part *partition) bool { return part.blocked }); i >= 0 {
		return fmt.Errorf("an open transaction hides records of topic %s: repeat this command once Kafka has ended it",
			p.audit.report.Topics[p.partitions[i].topic].Topic)
	}
	return nil
}

const idBuffer = 4 << 20

// IDList is a list of row ids that spills to a temporary file. It implements handover.IDs.
type IDList struct {
	file   tempFile
	buffer []byte // the newest ids; each ends in a zero byte, which PostgreSQL's text cannot contain
	n      int64
}

func (l *IDList) add(id []byte) error {
	if len(l.buffer)+len(id) >= idBuffer {
		if err := l.file.append(l.buffer); err != nil {
			return errors.New(err.Error()) // more passes would not help
		}
		l.buffer = l.buffer[:0]
	}
	l.buffer, l.n = append(append(l.buffer, id...), 0), l.n+1
	return nil
}

// Len returns the number of ids.
func (l *IDList) Len() int64 { return l.n }

// Each calls yield for every id.
func (l *IDList) Each(yield func(id string) error) error {
	all := bufio.NewReader(io.MultiReader(io.NewSectionReader(l.file.file, 0, l.file.size), bytes.NewReader(l.buffer)))
	for range l.n {
		id, err := all.ReadString(0)
		if err != nil {
			return fmt.Errorf("read temporary file: %w", err)
		}
		if err := yield(id[:len(id)-1]); err != nil {
			return err
		}
	}
	return nil
}
