package audit

import (
	"context"
	"fmt"
	"slices"
	"time"

	"walrelay/cmd/walrelay/internal/reader"
	"walrelay/postgres"
	"walrelay/replication/slotlifecycle"
)

// Absent lists the rows that a gap may have missed and that were not found on Kafka. Close it after use.
type Absent struct {
	Missing   IDList
	Undecided [groups]Undecided // indexed by Group
	Found     int64

	// MayPredateWraparound counts the missing rows that only their xmin dates, if the server has reused transaction ids.
	MayPredateWraparound int64

	candidates slotlifecycle.Candidates
	evidence   evidence
	oldest     int64 // the lowest Row.At among the candidates; 0 if one has no time
	byXmin     bool  // the rows have no time, but their xmin orders them

	// Unless this is zero, the rows from this time on that precede the horizon are read too, with the rank beforeHorizon.
	earlierSince time.Time
}

// beforeHorizon is the Row.Rank of a row that is no candidate.
const beforeHorizon = -1

// FindAbsent audits the candidates of a recovery, whatever their age. It ignores Options.Since and Options.Until.
func FindAbsent(ctx context.Context, o Options, c slotlifecycle.Candidates) (*Absent, error) {
	defer o.Line.Clear()

	a, err := findAbsent(ctx, o, &Absent{candidates: c}, nil)
	if err != nil {
		return nil, err
	}

	if a.absent.evidence.trustsXmin && a.absent.Undecided[Compacted].Len() > 0 {
		// A record that belongs to no candidate may have superseded one, unless its row precedes the horizon.
		// Those rows can be most of the table, so they are read only now that they matter.
		a.absent.Close()
		a, err = findAbsent(ctx, o, &Absent{candidates: c, earlierSince: a.o.Since.Add(-markDelay * time.Millisecond)}, a.report.Topics)
		if err != nil {
			return nil, err
		}
	}

	return a.absent, nil
}

// findAbsent fills absent. topics are those of the candidates, if they are known.
func findAbsent(ctx context.Context, o Options, absent *Absent, topics []Topic) (*audit, error) {
	o.Until = time.Now()
	o.Examples = 0

	a, err := newAudit(o)
	if err != nil {
		return nil, err
	}

	a.absent = absent
	absent.oldest = reader.NoTime
	for _, t := range topics {
		a.report.Topics = append(a.report.Topics, Topic{Topic: t.Topic, routings: []*routing{&a.routing}, isOwn: true})
	}

	if err := a.auditShard(ctx, shardSlot{count: 1}); err != nil {
		absent.Close()
		return nil, err
	}

	a.report.finish()
	absent.Found = a.report.Rows
	for _, list := range absent.lists() {
		absent.Found -= list.n
	}

	return a, nil
}

func (a *Absent) lists() []*IDList {
	all := []*IDList{&a.Missing}
	for i := range a.Undecided {
		all = append(all, &a.Undecided[i].IDList)
	}
	return all
}

// Close removes the temporary files.
func (a *Absent) Close() {
	for _, list := range a.lists() {
		list.file.close()
	}
}

// selectCandidates selects the rows that slotlifecycle.Candidates describes. A rewrite of the table never makes
// an xmin older, so the horizon excludes rows even if it cannot date the others.
func (a *Absent) selectCandidates(ctx context.Context, rd *reader.Reader, m marks, sel *reader.Selection) (err error) {
	h := a.candidates.Horizon
	a.evidence = evidence{horizon: h.At * 1000}
	sel.Published = "true"

	sel.Where, err = rd.ExceptDeadLetters(ctx, "("+rd.Outbox.PendingSQL(rd.Server)+")")
	if err != nil {
		return err
	}
	if h.XID == 0 {
		return nil
	}

	doubts, err := h.ReadDoubts(ctx, rd.Conn, rd.Server.TableOID)
	if err != nil {
		return err
	}

	hiddenMarks := !rd.Server.HasPublishedAt && max(m.since.Unix(), m.changed.Unix()) >= h.At // marking a row has renewed its xmin
	a.evidence.trustsXmin = !doubts.Rewritten && !hiddenMarks
	a.evidence.wrapped = doubts.Wrapped

	newer := h.NewerSQL("t")
	a.byXmin = a.evidence.trustsXmin && !rd.HasCreatedAt()
	sel.Rank = fmt.Sprintf("case when %s then %s else %d end", newer, h.DistanceSQL("t"), beforeHorizon)

	switch {
	case a.earlierSince.IsZero():
		sel.Where = reader.And(newer, sel.Where)
	case rd.HasCreatedAt():
		sel.Where = reader.And(fmt.Sprintf("(%s or t.%s >= %s)", newer, postgres.Ident(rd.Time), rd.TimeLiteral(a.earlierSince)), sel.Where)
	}

	return nil
}

// observe takes the Row.At of each candidate.
func (a *Absent) observe(at int64) {
	if at == reader.NoTime { // the row can be of any age, because an update renews its xmin
		at = 0
	}
	a.oldest = min(a.oldest, at)
}

// since returns the time from which the topics must be read.
func (a *Absent) since() time.Time {
	if h := a.candidates.Horizon; h.XID != 0 {
		return time.UnixMicro(min(a.oldest, h.At*1e6))
	}
	return time.UnixMicro(min(a.oldest, time.Now().UnixMicro()))
}

// add lists a row without a matching record. A nil Absent does nothing.
func (a *Absent) add(l *label, topic string, why cause) error {
	if a == nil {
		return nil
	}

	if group, undecided := a.evidence.classify(l.created, why); undecided {
		return a.Undecided[group].addRow(l, topic)
	}

	if a.evidence.wrapped && !a.evidence.createdAfterHorizon(l.created) {
		a.MayPredateWraparound++
	}
	return a.Missing.add(l.rowID)
}

// mark returns a function that removes the rows added since, and reports whether it could.
func (a *Absent) mark() (rewind func() bool) {
	if a == nil {
		return func() bool { return true }
	}

	before := *a
	return func() bool {
		if slices.ContainsFunc(a.lists(), func(l *IDList) bool { return l.file.size > 0 }) {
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
