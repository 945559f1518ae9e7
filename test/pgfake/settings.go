package pgfake

import (
	"encoding/json"
	"math"
	"regexp"
	"slices"
	"strconv"
	"time"

	"github.com/jackc/pgx/v5/pgtype"

	"walrelay/postgres/shard"
)

// settingsRow marks the slotRows that hold the last leader's settings.
const settingsRow = -4

// settingsLiterals finds the outbox's name and the settings in the statement that stores them.
var settingsLiterals = regexp.MustCompile(`SELECT E?'([^']*)', \d+, \d+, system_identifier, (?:concat\()?E?'([^']*)'`)

// handleSettings registers the statements with which a relay changes from keep to mark.
func (s *Server) handleSettings() {
	s.Handle(Statement{Match: Tagged("settings-write"), Run: s.writeSettings})
	// A simulated database is never renamed, and its relays accept every difference, so these values cannot matter.
	for _, tag := range []string{"naming-write", "routing-write"} {
		s.Handle(Statement{Match: Tagged(tag), Run: func(c *Call) ([][]any, error) {
			c.Tag = "UPDATE 1"
			return nil, s.awaitState(c)
		}})
	}

	s.Handle(Statement{
		Match: Tagged("settings-read"), Params: []uint32{pgtype.TextOID}, Columns: []Column{{"settings", pgtype.JSONOID}},
		Run: func(c *Call) ([][]any, error) {
			owner, err := c.stateOwner()
			if stored := s.Settings(owner); stored != nil {
				return [][]any{{stored}}, err
			}
			return nil, err
		},
	})

	s.Handle(Statement{
		Match: Tagged("lock-holders"), Params: []uint32{pgtype.Int8OID}, Columns: []Column{{"index", pgtype.Int8OID}, {"count", pgtype.Int8OID}},
		Run: s.lockHolders,
	})

	s.Handle(Statement{Match: Tagged("first-topics"), Run: func(*Call) ([][]any, error) { return nil, nil }}) // no other producer has published the table

	// No simulated first start is abandoned, so the trial is not stored.
	none := func(*Call) ([][]any, error) { return nil, nil }
	trial := []Column{{"idle", pgtype.Int8OID}, {"snapshot", pgtype.TextOID}}
	s.Handle(Statement{Match: Tagged("trial-read"), Params: []uint32{pgtype.TextOID}, Columns: trial, Run: none})
	s.Handle(Statement{Match: Tagged("trial-write"), Params: []uint32{pgtype.TextOID}, Run: none})
	s.Handle(Statement{
		Match: Tagged("id-sequence"), Params: []uint32{pgtype.OIDOID, pgtype.TextOID, pgtype.BoolOID},
		Columns: []Column{{"increment", pgtype.Int8OID}, {"cache", pgtype.Int8OID}},
		Run:     func(*Call) ([][]any, error) { return [][]any{{int64(1), int64(1)}}, nil },
	})
	s.Handle(Statement{Match: Tagged("overtaken"), Columns: []Column{{"rows", pgtype.Int8OID}}, Run: func(*Call) ([][]any, error) {
		return [][]any{{int64(0)}}, nil
	}})

	s.Handle(Statement{Match: Tagged("mark-kept"), Params: []uint32{pgtype.TextArrayOID}, Run: s.markKept})
	s.Handle(Statement{Match: Tagged("extent"), Columns: []Column{{"pages", pgtype.Int8OID}, {"relations", pgtype.Int8OID}}, Run: s.extent})
	s.Handle(Statement{Match: Tagged("pages"), Columns: []Column{{"id", pgtype.TextOID}}, Run: s.pendingInPages})
}

// lockHolders returns the shards of a table whose advisory lock is taken.
func (s *Server) lockHolders(c *Call) (rows [][]any, err error) {
	var table int64
	if err := c.Scan(0, &table); err != nil {
		return nil, err
	}

	s.mu.Lock()
	defer s.mu.Unlock()
	for key := range s.locks {
		if key>>16 == table {
			rows = append(rows, []any{key & 255, key >> 8 & 255})
		}
	}
	return rows, nil
}

// extent gives each row a page of its own, so that small scenarios are read in several ranges.
func (s *Server) extent(*Call) ([][]any, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	var pages int64
	for _, r := range s.table.lowest(math.MaxInt) {
		pages = max(pages, r.ID+1)
	}
	return [][]any{{pages, int64(1)}}, nil
}

var pageRange = regexp.MustCompile(`ctid >= '\((\d+),0\)' AND ctid < '\((\d+),0\)'`)

func (s *Server) pendingInPages(c *Call) ([][]any, error) {
	m := pageRange.FindStringSubmatch(c.SQL)
	if m == nil {
		return nil, &Error{Code: "42601", Message: "pgfake finds no range of pages in: " + c.SQL}
	}

	first, _ := strconv.ParseInt(m[1], 10, 64)
	end, _ := strconv.ParseInt(m[2], 10, 64)
	if err := s.await(c); err != nil {
		return nil, err
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	return rowIDs(slices.DeleteFunc(c.inShard(s.table.lowest(math.MaxInt)), func(r *row) bool { return r.ID < first || r.ID >= end })), nil
}

// Settings returns the settings that a shard's leader has stored, or nil.
func (s *Server) Settings(owner shard.ID) map[string]any {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.settingsLocked(owner)
}

func (s *Server) settingsLocked(owner shard.ID) (stored map[string]any) {
	_ = json.Unmarshal([]byte(s.slotRowLocked(owner, settingsRow).text), &stored) // it is empty if there are none
	return stored
}

func (s *Server) writeSettings(c *Call) ([][]any, error) {
	if !s.cfg.StoresSettings {
		return nil, nil
	}

	m := settingsLiterals.FindStringSubmatch(c.SQL)
	if m == nil {
		return nil, &Error{Code: "42601", Message: "pgfake finds no settings in: " + c.SQL}
	}
	if err := s.awaitState(c); err != nil {
		return nil, err
	}

	c.Conn.atEnd(func(commit bool) {
		if commit {
			s.slotRows = append(s.slotRows, slotRow{end: s.writeOtherLocked(true), owner: shardNamed(m[1]), shard: settingsRow, text: m[2]})
		}
	})
	return nil, nil
}

// markKept marks the pending rows with the given ids, except locked ones.
func (s *Server) markKept(c *Call) ([][]any, error) {
	var ids []int64
	if err := c.Scan(0, &ids); err != nil {
		return nil, err
	}
	if err := s.await(c); err != nil {
		return nil, err
	}

	slices.Sort(ids)
	s.mu.Lock()
	defer s.mu.Unlock()

	rows := slices.DeleteFunc(c.inShard(s.table.lowest(math.MaxInt)), func(r *row) bool {
		_, requested := slices.BinarySearch(ids, r.ID)
		return !requested || r.lockedBy != nil
	})

	for _, r := range rows {
		r.lockedBy = c.Conn
		s.checker.checkSettleLocked(c.Conn, r)
	}

	c.Conn.atEnd(func(commit bool) {
		for _, r := range rows {
			r.lockedBy = nil
		}
		if commit && len(rows) > 0 {
			s.settleLocked(rows, Mark, time.Now(), true)
		}
		s.cond.Broadcast()
	})
	c.Tag = "UPDATE " + strconv.Itoa(len(rows))
	return nil, nil
}
