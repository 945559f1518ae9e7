package checkpoint

import (
	"errors"
	"fmt"
	"slices"
	"strings"
	"testing"

	"github.com/jackc/pglogrepl"

	"walrelay/outbox"
)

// script runs a tracker scenario with one step per line. # starts a comment.
//
//	new session of 4 rows [keep] [strict] start 0/10
//	begin 7 final 0/100 | commit 0/110 | keepalive 0/200
//	row a | rows 5 of b | redeliver a | skip 3
//	ack a | ack again a | settle a | confirm | store progress
//	expect confirmable 0/110 | position 0/110 + 3 | list from 0/110 + 0 | list a b | empty list
//	expect room 3 | in flight 2 | pending a b | nothing pending
type script struct {
	t       *testing.T
	tracker *Tracker
	tokens  map[string]uint64
	names   map[uint64]string
}

func runScript(t *testing.T, text string) {
	t.Helper()
	s := &script{t: t}
	for n, line := range strings.Split(text, "\n") {
		line, _, _ = strings.Cut(line, "#")
		if line = strings.TrimSpace(line); line == "" {
			continue
		}
		if err := s.step(line); err != nil {
			t.Fatalf("line %d: %s: %v", n, line, err)
		}
	}
}

// match reports whether the whole line matches the Sscanf pattern, and fills args.
func match(line, pattern string, args ...any) bool {
	n, err := fmt.Sscanf(line, pattern, args...)
	return err == nil && n == len(args) && len(strings.Fields(line)) == len(strings.Fields(pattern))
}

type lsnArg struct{ lsn *pglogrepl.LSN }

func (a lsnArg) Scan(state fmt.ScanState, _ rune) error {
	word, err := state.Token(true, nil)
	if err != nil {
		return err
	}
	*a.lsn, err = pglogrepl.ParseLSN(string(word))
	return err
}

func (s *script) step(line string) error {
	var n int
	var xid uint32
	var lsn pglogrepl.LSN
	var name string
	switch {
	case strings.HasPrefix(line, "new session"):
		return s.session(line)
	case strings.HasPrefix(line, "expect "):
		return s.expect(strings.TrimPrefix(line, "expect "))
	case match(line, "begin %d final %v", &xid, lsnArg{&lsn}):
		return s.tracker.Open(xid, lsn)
	case match(line, "commit %v", lsnArg{&lsn}):
		return s.tracker.Close(lsn)
	case match(line, "keepalive %v", lsnArg{&lsn}):
		s.tracker.Idle(lsn)
	case match(line, "skip %d", &n):
		s.tracker.Skip(n)
	case match(line, "rows %d of %s", &n, &name):
		for i := range n {
			s.add(fmt.Sprint(name, i), func(row Row) uint64 { return s.tracker.Add(row, 10) })
		}
	case match(line, "row %s", &name):
		s.add(name, func(row Row) uint64 { return s.tracker.Add(row, 10) })
	case match(line, "redeliver %s", &name):
		s.add(name, s.tracker.AddResolved)
	case line == "confirm":
		s.tracker.Confirm(s.tracker.Watermark())
	case line == "store progress":
		_, token := s.tracker.SettledPosition()
		s.tracker.MarkProgressStored(token)
	case match(line, "ack again %s", &name):
		if err := s.tracker.Done(s.tokens[name]); !errors.Is(err, ErrToken) {
			return fmt.Errorf("got %v, want ErrToken", err)
		}
	case match(line, "ack %s", &name):
		return s.tracker.Done(s.tokens[name])
	case match(line, "settle %s", &name):
		return s.tracker.Settled(s.tokens[name])
	default:
		return errors.New("unknown step")
	}
	return nil
}

func (s *script) session(line string) error {
	o := Options{Settles: !strings.Contains(line, " keep")}
	o.Strict = strings.Contains(line, " strict")
	line = strings.NewReplacer(" keep", "", " strict", "").Replace(line)
	if !match(line, "new session of %d rows start %v", &o.Rows, lsnArg{&o.Start}) {
		return errors.New("malformed session step")
	}

	o.StartPosition = outbox.Position{LSN: o.Start}
	s.tracker = NewTracker(o)
	s.tokens = map[string]uint64{}
	s.names = map[uint64]string{}
	return nil
}

func (s *script) add(name string, add func(Row) uint64) {
	token := add(Row{RowID: int64(len(s.tokens))})
	s.tokens[name] = token
	s.names[token] = name
}

func (s *script) expect(what string) error {
	var n int
	var lsn pglogrepl.LSN
	var got string
	ok := false
	from, list := s.tracker.PublishedRows(outbox.Position{})

	named := func(rows []Pending) (names []string) {
		for _, p := range rows {
			names = append(names, s.names[uint64(p.Row.RowID)+1])
		}
		return names
	}

	switch {
	case match(what, "confirmable %v", lsnArg{&lsn}):
		got = s.tracker.Confirmable().String()
		ok = s.tracker.Confirmable() == lsn
	case match(what, "position %v + %d", lsnArg{&lsn}, &n):
		at, _ := s.tracker.SettledPosition()
		got = fmt.Sprint(at)
		ok = at == outbox.Position{LSN: lsn, Ordinal: uint32(n)}
	case match(what, "list from %v + %d", lsnArg{&lsn}, &n):
		got = fmt.Sprint(from)
		ok = from == outbox.Position{LSN: lsn, Ordinal: uint32(n)}
	case strings.HasPrefix(what, "list "), what == "empty list":
		got = fmt.Sprint(named(list))
		ok = what == "empty list" && len(list) == 0 || slices.Equal(named(list), strings.Fields(what)[1:])
	case match(what, "room %d", &n):
		rows, _ := s.tracker.Available()
		got = fmt.Sprint(rows)
		ok = rows == n
	case match(what, "in flight %d", &n):
		got = fmt.Sprint(s.tracker.InFlight())
		ok = s.tracker.InFlight() == n
	case strings.HasPrefix(what, "pending "), what == "nothing pending":
		names := named(s.tracker.Pending(nil, 100))
		got = fmt.Sprint(names)
		ok = what == "nothing pending" && names == nil ||
			slices.Equal(names, strings.Fields(what)[1:])
	default:
		return errors.New("unknown expectation")
	}
	if !ok {
		return errors.New("got " + got)
	}
	return nil
}
