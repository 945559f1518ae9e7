package pgfake

import (
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/jackc/pgx/v5/pgtype"

	"walrelay/outbox"
)

// deadLetter is a row of the dead-letter table.
type deadLetter struct {
	of       *row
	key      string
	keyless  bool // letter_key is NULL
	unknown  bool // the relay cannot read the key
	reason   string
	code     string
	topic    string
	position string
	request  string
	state    int // version, incremented by each failed attempt
	copied   int // version last copied to the dead-letter topic; 0 if none
	made     lsn // end of the transaction that wrote it
	gone     lsn // end of the transaction that recorded its publication or discard, or 0

	reopened, goneBefore lsn // end of the transaction that reopened it at its place, and gone until then
}

// DeadLetter describes a dead letter that is neither published nor discarded yet.
type DeadLetter struct {
	EventID     outbox.EventID
	Key, Reason string
	Request     string // not yet carried out; empty if there is none
}

// deadLettersOID is the OID of the dead-letter table.
const deadLettersOID = 16500

// DeadLetters returns the dead letters that await publication or discard, in insertion order.
func (s *Server) DeadLetters() []DeadLetter {
	s.mu.Lock()
	defer s.mu.Unlock()
	var all []DeadLetter
	for _, l := range s.unresolvedLocked() {
		all = append(all, DeadLetter{l.of.EventID, l.key, l.reason, l.request})
	}
	return all
}

// Request stores a "retry" or "discard" request for each event, in a transaction of its own. Call Notify to wake the relay.
func (s *Server) Request(requests map[outbox.EventID]string) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, l := range s.unresolvedLocked() {
		if request, ok := requests[l.of.EventID]; ok {
			l.request = request
			s.writeOtherLocked(true)
		}
	}
}

// Notify queues a notification, which each listener receives with its next response.
func (s *Server) Notify() {
	s.mu.Lock()
	defer s.mu.Unlock()
	for c := range s.conns {
		c.notified = c.notified || c.listens != ""
	}
}

func (s *Server) unresolvedLocked() []*deadLetter {
	var there []*deadLetter
	for _, l := range s.deadLettered {
		if l.gone == 0 {
			there = append(there, l)
		}
	}
	return there
}

// deadLettersAt returns a copy of the dead letters as of an LSN.
func deadLettersAt(all []*deadLetter, at lsn) []*deadLetter {
	var known []*deadLetter
	for _, l := range all {
		if l.made > at {
			continue
		}

		l := *l
		if l.reopened > at {
			l.reopened = 0
			l.gone = l.goneBefore
		}
		if l.gone > at {
			l.gone = 0
		}
		known = append(known, &l)
	}
	return known
}

// deadLetters registers the statements for dead letters and operator requests.
func (s *Server) deadLetters() {
	const text, boolean, int8 = pgtype.TextOID, pgtype.BoolOID, pgtype.Int8OID
	s.Handle(Statement{Match: Tagged("heed"), Run: func(c *Call) ([][]any, error) {
		s.mu.Lock()
		defer s.mu.Unlock()
		c.Conn.listens = strings.Trim(strings.Fields(bare(c.SQL))[1], `"`)
		c.Tag = "LISTEN"
		return nil, nil
	}})

	s.Handle(Statement{
		Match: Tagged("letter-table"), Params: []uint32{text},
		Columns: []Column{{"oid", pgtype.OIDOID}, {"may", boolean}, {"keys", pgtype.JSONOID}},
		Run: func(*Call) ([][]any, error) {
			s.mu.Lock()
			defer s.mu.Unlock()
			if !s.catalog.DeadLetterTable {
				return [][]any{{uint32(0), false, nil}}, nil
			}
			return [][]any{{uint32(deadLettersOID), true, nil}}, nil
		},
	})

	s.Handle(Statement{
		Match: Tagged("letter-columns"), Params: []uint32{text, text},
		Columns: []Column{{"outbox", boolean}, {"attnum", pgtype.Int4OID}, {"attname", text}, {"oid", pgtype.OIDOID}, {"type", text}, {"attisdropped", boolean}},
		Run:     s.deadLetterColumns,
	})

	s.Handle(Statement{Match: Tagged("letters"), Columns: []Column{{"exists", boolean}, {"indexed", boolean}}, Run: func(*Call) ([][]any, error) {
		s.mu.Lock()
		defer s.mu.Unlock()
		return [][]any{{len(s.deadLettered) > 0, true}}, nil
	}})

	s.Handle(Statement{Match: Tagged("count-letters"), Columns: []Column{{"count", int8}}, Run: func(c *Call) ([][]any, error) {
		s.mu.Lock()
		defer s.mu.Unlock()
		return [][]any{{int64(len(s.selectedLocked(c)))}}, nil
	}})

	s.Handle(Statement{
		Match:   Tagged("publishable"),
		Params:  []uint32{int8, int8, pgtype.TextArrayOID},
		Columns: []Column{{"topics", pgtype.TextArrayOID}, {"rows", int8}},
		Run:     s.publishable,
	})

	s.Handle(Statement{Match: Tagged("slot-pid"), Params: []uint32{text}, Columns: []Column{{"active_pid", pgtype.Int4OID}}, Run: func(c *Call) ([][]any, error) {
		var name string
		err := c.Scan(0, &name)
		slot, _ := s.Slot(name)
		return [][]any{{int32(slot.ActivePID)}}, err
	}})

	s.Handle(Statement{
		Match:   Tagged("parked"),
		Params:  []uint32{int8, int8, pgtype.TextArrayOID},
		Columns: []Column{{"letter_topic", text}, {"letter_key", text}, {"letter_position", text}, {"blocking", boolean}},
		Run:     s.blockedKeys,
	})

	s.Handle(Statement{
		Match: Tagged("unblocking"), Run: s.unblocking,
		Columns: []Column{{"id", text}, {"event_id", pgtype.UUIDOID}, {"letter_position", text}, {"held_at", pgtype.TimestamptzOID}},
	})

	s.deadLetterSurvey()
	s.deadLetterRoutes()
	s.deadLetterMessages()

	s.Handle(Statement{Match: Tagged("letters-used"), Params: []uint32{text, text},
		Columns: []Column{{"used", boolean}, {"readable", boolean}}, Run: func(*Call) ([][]any, error) {
			s.mu.Lock()
			defer s.mu.Unlock()
			return [][]any{{s.catalog.DeadLetterTable && len(s.deadLettered) > 0, true}}, nil
		}})

	s.Handle(Statement{Match: Tagged("letters-waiting"), Columns: []Column{{"count", int8}}, Run: func(c *Call) ([][]any, error) {
		s.mu.Lock()
		defer s.mu.Unlock()
		return [][]any{{int64(len(slices.DeleteFunc(s.selectedLocked(c), func(l *deadLetter) bool { return l.request == "discard" })))}}, nil
	}})

	s.Handle(Statement{
		Match: Tagged("kept"), Columns: []Column{{"id", text}, {"event_id", pgtype.UUIDOID}, {"live", boolean}, {"replaceable", text}},
		Run: func(c *Call) ([][]any, error) {
			var ids []int64
			if err := c.Scan(0, &ids); err != nil {
				return nil, err
			}
			first := slices.Min(ids)
			last := slices.Max(ids)
			listed := setOf(ids)
			return s.deadLettersAmong(func(l *deadLetter) bool { return l.of.ID >= first && l.of.ID <= last },
				func(l *deadLetter) bool { return listed[l.of.ID] }), nil
		},
	})

	s.Handle(Statement{
		Match: Tagged("done"), Columns: []Column{{"id", text}, {"event_id", pgtype.UUIDOID}, {"letter_position", text}, {"held_at", pgtype.TimestamptzOID}},
		Run: func(c *Call) ([][]any, error) {
			requested := containsSQL(c.SQL, "letter_request = 'discard'")
			rows := s.deadLettersWhere(func(l *deadLetter) bool { return l.gone != 0 || requested && l.request == "discard" })
			for i := range rows {
				rows[i] = append(rows[i][:2], "0/0/0", nil)
			}
			return rows, nil
		},
	})

	s.Handle(Statement{
		Match: Tagged("hold"), Columns: []Column{{"n", int8}, {"marked", boolean}, {"snapshot", text}, {"available", boolean}}, Run: s.writeDeadLetters,
	})

	s.Handle(Statement{
		Match: Tagged("hold-kept"), Columns: []Column{{"n", int8}, {"marked", boolean}, {"snapshot", text}, {"available", boolean}}, Run: s.writeDeadLetters,
	})

	s.Handle(Statement{Match: Tagged("give-up"), Run: command("DELETE 0")}) // deleting discarded outbox rows is not modelled
	s.Handle(Statement{Match: Tagged("discard"), Run: func(c *Call) ([][]any, error) {
		return s.change(c, "UPDATE", func(l *deadLetter) bool { return l.request == "discard" }, nil)
	}})

	s.Handle(Statement{Match: Tagged("postpone"), Params: []uint32{int8, int8, text}, Run: func(c *Call) ([][]any, error) {
		return s.change(c, "UPDATE", func(l *deadLetter) bool { return l.request == "retry" }, func(l *deadLetter) { l.reason, l.request = "behind", "" })
	}})

	s.Handle(Statement{Match: Tagged("finish"), Run: func(c *Call) ([][]any, error) {
		events, err := c.events(1)
		if err != nil {
			return nil, err
		}
		return s.resolve(c, events)
	}})

	s.Handle(Statement{Match: Tagged("locked"), Columns: []Column{{"id", text}, {"event_id", pgtype.UUIDOID}}, Run: s.lockedRows})
	columns := projecting(Column{"large", boolean}, Column{"letter", int8}, Column{"as_of", text}, Column{"letter_reason", text},
		Column{"letter_topic", text}, Column{"letter_code", text}, Column{"letter_error", text}, Column{"letter_position", text})
	s.Handle(Statement{Match: Tagged("uncopied"), Describe: columns, Run: s.uncopied})
	s.Handle(Statement{Match: Tagged("copied"), Params: []uint32{pgtype.TextArrayOID, pgtype.TextArrayOID}, Run: s.noteCopied})

	s.Handle(Statement{
		Match:  Tagged("refused"),
		Params: []uint32{pgtype.TextArrayOID, pgtype.TextArrayOID, pgtype.TextArrayOID, pgtype.TextArrayOID, pgtype.TextArrayOID, pgtype.TextArrayOID},
		Run:    s.refuseAgain,
	})
}

// DeadLettered returns the events of all dead letters, including published and discarded ones.
func (s *Server) DeadLettered() (events []outbox.EventID) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, l := range s.deadLettered {
		events = append(events, l.of.EventID)
	}
	return events
}

// deadLetterColumns returns the columns of the outbox and of the dead-letter table. The latter has the
// outbox's columns, the serial column "letter", and "letter_rest".
func (s *Server) deadLetterColumns(*Call) ([][]any, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	var rows [][]any
	for _, outbox := range []bool{true, false} {
		for i, col := range s.table.shape.columns {
			rows = append(rows, []any{outbox, int32(i + 1), col.name, col.oid, strconv.Itoa(int(col.oid)), false})
		}
	}

	return append(rows, []any{false, int32(len(rows)), "letter", uint32(pgtype.Int8OID), "bigint", false},
		[]any{false, int32(len(rows) + 1), "letter_reason", uint32(pgtype.TextOID), "text", false},
		[]any{false, int32(len(rows) + 2), "letter_rest", uint32(pgtype.JSONOID), "json", false}), nil
}

// events decodes an array of event ids.
func (c *Call) events(arg int) ([]outbox.EventID, error) {
	var uuids [][16]byte
	err := c.Scan(arg, &uuids)
	events := make([]outbox.EventID, len(uuids))
	for i, u := range uuids {
		events[i] = u
	}
	return events, err
}

// lockedRows returns the requested rows that are still pending.
func (s *Server) lockedRows(c *Call) ([][]any, error) {
	events, err := c.events(1)
	if err != nil {
		return nil, err
	}

	s.mu.Lock()
	defer s.mu.Unlock()
	var rows [][]any
	listed := setOf(events)
	for _, r := range s.table.rows {
		if r.txn.shown && r.marked.IsZero() && listed[r.EventID] {
			rows = append(rows, []any{r.id(), [16]byte(r.EventID)})
		}
	}
	return rows, nil
}

// deadLettersWhere returns a result row for each outbox row whose latest dead letter matches: row id,
// event id, whether the dead letter still awaits publication or discard, and NULL, because no event is sent twice.
func (s *Server) deadLettersWhere(match func(*deadLetter) bool) [][]any {
	return s.deadLettersAmong(func(*deadLetter) bool { return true }, match)
}

// deadLettersAmong is lettersWhere for some of the rows, which is much faster if they are few.
func (s *Server) deadLettersAmong(selected, match func(*deadLetter) bool) [][]any {
	s.mu.Lock()
	defer s.mu.Unlock()
	latest := map[*row]*deadLetter{}
	for _, l := range s.deadLettered {
		if selected(l) {
			latest[l.of] = l
		}
	}

	var rows [][]any
	for _, l := range latest {
		if match(l) {
			rows = append(rows, []any{l.of.id(), [16]byte(l.of.EventID), l.gone == 0, nil})
		}
	}
	return rows
}

// resolve records the dead letters of these events as published.
func (s *Server) resolve(c *Call, events []outbox.EventID) ([][]any, error) {
	listed := setOf(events)
	return s.change(c, "UPDATE", func(l *deadLetter) bool { return listed[l.of.EventID] }, nil)
}

func setOf[T comparable](values []T) map[T]bool {
	set := make(map[T]bool, len(values))
	for _, v := range values {
		set[v] = true
	}
	return set
}

// change calls the function to on each matching dead letter when the transaction commits. If to is
// nil, they are recorded as finished (published or discarded) instead.
func (s *Server) change(c *Call, verb string, match func(*deadLetter) bool, to func(*deadLetter)) ([][]any, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	var all []*deadLetter
	for _, l := range s.selectedLocked(c) {
		if match(l) {
			all = append(all, l)
		}
	}

	c.Tag = verb + " " + strconv.Itoa(len(all))
	if len(all) > 0 {
		c.Conn.atEnd(func(commit bool) {
			if !commit {
				return
			}

			end := s.writeOtherLocked(true)
			for _, l := range all {
				if to == nil {
					l.gone = end
					l.of.releasedAt = time.Now()
				} else {
					to(l)
				}
			}
		})
	}
	return nil, nil
}

func (s *Server) refuseAgain(c *Call) ([][]any, error) {
	var events, reasons, topics, codes []string
	for i, dst := range []any{&events, &reasons, &topics, &codes} {
		if err := c.Scan(i+1, dst); err != nil {
			return nil, err
		}
	}

	index := map[outbox.EventID]int{}
	for i, text := range slices.Backward(events) { // the first entry of an event counts
		if id, ok := outbox.ParseEventID(text); ok {
			index[id] = i
		}
	}

	listed := func(l *deadLetter) bool { _, ok := index[l.of.EventID]; return ok }
	return s.change(c, "UPDATE", listed, func(l *deadLetter) {
		i := index[l.of.EventID]
		l.reason = reasons[i]
		l.topic = topics[i]
		l.code = codes[i]
		l.state++
		if l.request == "retry" {
			l.request = ""
		}
	})
}

// targetsDeadLetters reports whether sql refers to the dead-letter table.
func targetsDeadLetters(sql string) bool { return strings.Contains(sql, `"outbox_dead_letter"`) }
