package audit

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"

	"walrelay/checkpoint"
	"walrelay/cmd/walrelay/internal/reader"
	"walrelay/outbox/identity"
	"walrelay/postgres"
	"walrelay/router"
)

// progressInterval separates progress lines if the output is not a terminal.
const progressInterval = 10 * time.Second

// readTable adds an entry for every published row in the time range.
func (p *pass) readTable(ctx context.Context) error {
	rd, err := p.audit.openTable(ctx)
	if err != nil {
		return err
	}
	defer rd.Close()

	p.audit.marks, err = p.audit.readMarks(ctx, rd)
	if err != nil {
		return err
	}

	selection, err := p.audit.selectRows(ctx, rd)
	if err != nil {
		return err
	}
	if p.audit.byValue {
		p.audit.addOtherRows(rd, &selection)
		p.audit.cutover.localMarks = rd.MarksLackZone()
	}

	p.audit.report.RangeColumn = rd.Time
	p.audit.report.UnauditedPrefix = rd.MessagePrefix

	s := p.newTableScan(rd, &p.audit.routing)
	if err := s.run(ctx, rd, selection, func(row *reader.Row) error { return s.visit(ctx, row) }); err != nil {
		return err
	}
	if err := p.readStoredRoutings(ctx, selection); err != nil {
		return err
	}
	if absent := p.audit.absent; absent != nil {
		p.audit.o.Since = absent.since()
	}

	return errors.Join(p.rows.finish(), p.labels.release())
}

func (a *audit) openTable(ctx context.Context) (*reader.Reader, error) {
	if a.absent != nil {
		return reader.Borrow(ctx, &a.outbox, a.absent.candidates.Conn)
	}
	return reader.Open(ctx, &a.outbox)
}

func (a *audit) selectRows(ctx context.Context, rd *reader.Reader) (sel reader.Selection, err error) {
	sel.AsPublished = true
	if a.only != nil {
		sel.Indexed = a.only.where
		sel.Published = "true"
		return sel, nil
	}

	if a.absent != nil {
		err = a.absent.selectCandidates(ctx, rd, a.marks, &sel)
		return sel, err
	}

	since := a.o.Since
	if rd.Time == "" || !rd.HasCreatedAt() && a.marks.keeps {
		return sel, rd.NoTimeColumnError()
	}
	if !rd.HasCreatedAt() && !a.marks.since.Before(since) {
		since = a.marks.since.Add(time.Microsecond)
	}

	at := "t." + postgres.Ident(rd.Time)
	sel.Where = fmt.Sprintf("%s >= %s and %s < %s", at, rd.TimeLiteral(since), at, rd.TimeLiteral(a.o.Until))
	matches, err := reader.Match{Key: a.o.Key, AggregateID: a.o.AggregateID}.SQL(rd)
	if err != nil {
		return sel, err
	}
	sel.Where = reader.And(sel.Where, matches)

	ctx, cancel := postgres.WithTimeout(ctx)
	defer cancel()

	switch {
	case a.marks.keeps:
		sel.Published, err = a.keptRows(ctx, rd)
	case a.o.AfterPublish == checkpoint.Delete:
		err = &postgres.FatalError{
			Reason: "RELAY_AFTER_PUBLISH=delete removes published rows, so there is nothing to compare with Kafka",
			Remedy: "set RELAY_AFTER_PUBLISH=mark to audit future events within OUTBOX_RETENTION",
		}
	default:
		sel.Published, err = rd.PublishedRows(ctx)
	}
	if err != nil {
		return sel, err
	}

	a.report.PendingIf = rd.Outbox.PendingSQL(rd.Server)
	sel.Excluded, err = a.excludedRows(ctx, rd)
	return sel, err
}

// addOtherRows widens a selection by the rows whose records can be among those that the audit reads.
func (a *audit) addOtherRows(rd *reader.Reader, sel *reader.Selection) {
	audited := reader.And(sel.Indexed, sel.Where)
	others := "true"
	if rd.Time != "" {
		since := a.o.Since.Add(-clockSkew * time.Millisecond)
		others = fmt.Sprintf("t.%s >= %s", postgres.Ident(rd.Time), rd.TimeLiteral(since.Add(-markDelay*time.Millisecond)))
		if rd.Server.HasPublishedAt {
			others += fmt.Sprintf(" or t.%s >= %s::timestamptz", postgres.Ident(rd.Outbox.Columns.PublishedAt), postgres.Literal(since.UTC().Format(time.RFC3339)))
		}
		if !a.marks.keeps { // a publisher sends a row before it marks it
			others += " or (" + rd.Outbox.PendingSQL(rd.Server) + ")"
		}
	}

	own := rd.Server.Model.OwnSQL("t")
	sel.Indexed = ""
	sel.Where = fmt.Sprintf("(%s or (%s) and %s)", audited, others, own)
	sel.Rank = fmt.Sprintf("(case when (%s) is not true then %d when %s then 0 else %d end)::bigint", own, notOurs, audited, notAudited)
}

// keptRows returns the SQL condition that row t counts as published with RELAY_AFTER_PUBLISH=keep.
func (a *audit) keptRows(ctx context.Context, rd *reader.Reader) (string, error) {
	before, err := publishedBefore(ctx, rd)
	if err != nil {
		return "", err
	}

	marked, err := a.markedRows(rd)
	if err != nil {
		return "", err
	}

	return rd.ExceptDeadLetters(ctx, fmt.Sprintf("((%s) or (%s))", rd.Outbox.PendingSQL(rd.Server), marked),
		"t."+postgres.Ident(rd.Time)+" < "+rd.TimeLiteral(before))
}

// tableScan routes rows as the relay does, reusing its buffers.
type tableScan struct {
	*routing
	audit      *audit
	pass       *pass
	integerIDs bool
	topicIndex map[string]int32
	scanned    int64
	printed    time.Time

	routed   router.Record
	expected kgo.Record
	eventID  []byte
}

func (p *pass) newTableScan(rd *reader.Reader, r *routing) *tableScan {
	s := &tableScan{routing: r, audit: p.audit, pass: p, integerIDs: rd.Server.Model.HasIntegerID(), topicIndex: map[string]int32{}, printed: time.Now()}
	for i, topic := range p.audit.report.Topics {
		s.topicIndex[topic.Topic] = int32(i)
	}
	return s
}

// run passes the selected rows to visit, without the marks that do not tell when they were sent.
func (s *tableScan) run(ctx context.Context, rd *reader.Reader, selection reader.Selection, visit func(*reader.Row) error) error {
	selection.OnWindow = s.showProgress

	// Only this format has created_at in the record value, which the audit compares.
	selection.WithCreatedAt = s.format == identity.CloudEventsJSON
	return rd.Scan(ctx, selection, func(row *reader.Row) error {
		if !s.audit.marks.dates(row.PublishedAt) {
			row.PublishedAt = reader.NoTime
			if !s.audit.rangeIsCreatedAt() {
				row.At = reader.NoTime
			}
		}
		return visit(row)
	})
}

func (s *tableScan) showProgress(rows int) {
	s.scanned += int64(rows)
	due := time.Since(s.printed) > progressInterval
	if due {
		s.printed = time.Now()
	}
	s.audit.o.Line.Set(fmt.Sprintf("%d rows read", s.scanned), due)
}

func (s *tableScan) visit(ctx context.Context, row *reader.Row) error {
	if row.Rank == beforeHorizon {
		return s.addEarlier(row)
	}

	if s.audit.byValue && row.Rank != notOurs && (row.Rank == notAudited || !row.Published) {
		if err := s.addOther(row); err != nil {
			return err
		}
		if row.Rank == notAudited {
			return nil
		}
	}

	if absent := s.audit.absent; absent != nil {
		absent.observe(row.At)
	}

	if row.Published && s.route(row) {
		return s.add(ctx, row, ownCandidate)
	}

	switch {
	case row.Published && s.audit.marks.rerouted(row):
		return s.addUnrouted(row)
	case s.pass.shard.index != 0:
		// Every shard's pass scans all rows, so count unpublished and unroutable ones only in the first.
	case row.Published:
		s.audit.report.Unroutable++
		l := s.label(row, &router.Record{Key: s.router.Key(row.Event)})
		if list := &s.audit.report.Examples.Unroutable; s.audit.wantsExample(*list) {
			*list = append(*list, l.example(Example{At: l.time()}))
		}
		return s.audit.absent.add(&l, "", noCause)
	default:
		s.audit.report.Unpublished++
		if row.Excluded {
			s.audit.report.Excluded++
		}
		if list := &s.audit.report.Examples.Unpublished; s.audit.o.AggregateID+s.audit.o.Key != "" && s.audit.wantsExample(*list) {
			l := s.label(row, &router.Record{Key: s.router.Key(row.Event)})
			*list = append(*list, l.example(Example{Topic: s.router.Known(row.Event), At: l.time()}))
		}
	}

	return nil
}

// add adds the entry for s.routed.
func (s *tableScan) add(ctx context.Context, row *reader.Row, kind candidacy) (err error) {
	rec := &s.routed
	entry := rowEntry{key: hashKey(rec.Key), rank: s.rank(row), topic: s.topicOf(rec.Topic), partition: anyPartition, candidacy: kind}
	fingerprint := s.audit.fingerprint(s.identify(rec).ID, entry.key, rec.Value, s.registry)
	if rec.Placed {
		entry.partition = rec.Partition
	}

	l := s.label(row, rec)
	l.rerouted = l.rerouted && kind == ownCandidate
	s.audit.only.add(&entry, fingerprint.hash, &l, rec.Topic)
	if !s.pass.shard.contains(entry.key, fingerprint.hash) {
		return nil
	}

	if s.registry && s.audit.reencoder != nil {
		s.audit.reencoder.keepPayload(ctx, &l, rec)
	}

	entry.label, err = s.pass.labels.add(&l)
	if err != nil {
		return err
	}

	if s.audit.byValue && kind == ownCandidate {
		if err := s.pass.values.addAuditedRow(rec.Topic, &entry, rec.Value, fingerprint.hash, &l, row.PublishedAt); err != nil {
			return err
		}
	}

	return s.pass.rows.add(fingerprint, entry)
}

// topicOf returns the index of a topic in the report, and notes that this routing uses it.
func (s *tableScan) topicOf(name string) int32 {
	topics := &s.audit.report.Topics
	i, known := s.topicIndex[name]
	if !known {
		i = int32(len(*topics))
		s.topicIndex[name] = i
		*topics = append(*topics, Topic{Topic: name})
	}

	if t := &(*topics)[i]; !slices.Contains(t.routings, s.routing) {
		t.routings = append(t.routings, s.routing)
		t.isOwn = t.isOwn || s.routing == &s.audit.routing
	}
	return i
}

// addUnrouted adds a row that only an earlier routing can give a record.
func (s *tableScan) addUnrouted(row *reader.Row) (err error) {
	l := s.label(row, &router.Record{Key: s.router.Key(row.Event)})
	entry := rowEntry{key: hashKey(l.key), rank: s.rank(row), topic: noTopic}
	fingerprint := s.audit.fingerprint(l.eventID, entry.key, nil, false)
	if !s.pass.shard.contains(entry.key, fingerprint.hash) {
		return nil
	}

	s.pass.hasCandidates = true
	entry.label, err = s.pass.labels.add(&l)
	if err != nil {
		return err
	}
	return s.pass.rows.add(fingerprint, entry)
}

// addEarlier adds a row that precedes the horizon of a recovery, if its topic is that of a candidate.
func (s *tableScan) addEarlier(row *reader.Row) error {
	if !s.route(row) {
		return nil
	}

	topic, known := s.topicIndex[s.routed.Topic]
	entry := rowEntry{key: hashKey(s.routed.Key), label: noLabel, rank: s.rank(row), topic: topic}
	fingerprint := s.audit.fingerprint(s.identify(&s.routed).ID, entry.key, nil, false)
	if !known || !s.pass.shard.contains(entry.key, fingerprint.hash) {
		return nil
	}
	return s.pass.rows.add(fingerprint, entry)
}

// addOther adds a row that is not audited, so that its record is not taken for that of another row.
func (s *tableScan) addOther(row *reader.Row) error {
	if !s.route(row) {
		return nil
	}

	key := hashKey(s.routed.Key)
	if !s.pass.shard.contains(key, 0) {
		return nil
	}

	if row.Published {
		id := s.audit.fingerprint(s.identify(&s.routed).ID, key, nil, false).hash
		if err := s.pass.values.addMark(id, key, rowMark{at: row.PublishedAt, rank: s.rank(row)}); err != nil {
			return err
		}
	}

	return s.pass.values.add(s.routed.Topic, key, s.routed.Value, valueOfOtherRow, valueEntry{})
}

// route fills s.routed, and reports whether the row has a record.
func (s *tableScan) route(row *reader.Row) bool {
	return !row.Undecodable && s.router.Route(row.Event, &s.routed) == nil
}

func (s *tableScan) rank(row *reader.Row) int64 {
	switch {
	case s.integerIDs:
		return row.Event.RowID
	case s.audit.ranksByXmin():
		return row.Rank
	}
	return row.At
}

// identify reads the identity of a routed record the way a consumer would.
func (s *tableScan) identify(rec *router.Record) identity.Identity {
	s.expected.Value = rec.Value
	s.expected.Headers = s.expected.Headers[:0]
	for _, h := range rec.Headers {
		s.expected.Headers = append(s.expected.Headers, kgo.RecordHeader(h))
	}

	id := s.format.Read(&s.expected)
	if s.source == nil {
		s.source = bytes.Clone(id.Source)
	}
	return id
}

func (s *tableScan) label(row *reader.Row, rec *router.Record) label {
	l := label{eventID: row.Event.IDText, rowID: row.ID, key: rec.Key, created: row.At / 1000, tombstone: rec.Value == nil}
	l.rerouted = s.audit.marks.rerouted(row)
	if l.eventID == nil {
		s.eventID = row.Event.ID.Append(s.eventID[:0])
		l.eventID = s.eventID
	}
	if s.audit.rangeIsCreatedAt() && row.At != reader.NoTime {
		l.timestamp = l.created
	}

	switch {
	case !rec.Timestamp.IsZero():
		l.timestamp = rec.Timestamp.UnixMilli()
	case row.PublishedAt != reader.NoTime:
		l.timestamp = max(l.timestamp, row.PublishedAt/1000-markDelay)
	case l.timestamp == 0 && s.audit.absent != nil && s.audit.absent.evidence.trustsXmin:
		l.timestamp = s.audit.absent.evidence.horizon
	}

	return l
}

func (a *audit) ranksByXmin() bool { return a.absent != nil && a.absent.byXmin }

func (a *audit) rangeIsCreatedAt() bool { return a.report.RangeColumn == a.outbox.Columns.CreatedAt }
