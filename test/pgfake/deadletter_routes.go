package pgfake

import (
	"strconv"

	"github.com/jackc/pgx/v5/pgtype"
)

// deadLetterRoutes registers the statements with which a relay routes dead letters again. A dead letter's
// number is its index plus one. The horizon is not modelled: every dead letter counts as changed.
func (s *Server) deadLetterRoutes() {
	const text, int8 = pgtype.TextOID, pgtype.Int8OID
	s.Handle(Statement{
		Match: Tagged("letter-horizon"), Columns: []Column{{"started", text}, {"xmin", int8}},
		Run: func(*Call) ([][]any, error) { return [][]any{{"", int64(0)}}, nil },
	})

	s.Handle(Statement{
		Match: Tagged("letter-routes"), Params: []uint32{s.cfg.Keys.array(), int8, int8, pgtype.UUIDArrayOID, pgtype.Int8ArrayOID}, Run: s.readRoutes,
		Describe: projecting(Column{"letter", text}, Column{"topic", text}, Column{"key", text}, Column{"unknown", text},
			Column{"large", pgtype.BoolOID}, Column{"pid", pgtype.Int4OID}, Column{"mark", text}, Column{"filled", pgtype.BoolOID},
			Column{"number", pgtype.Int8OID}),
	})

	s.Handle(Statement{
		Match: Tagged("route"), Params: []uint32{pgtype.Int8ArrayOID, pgtype.TextArrayOID, pgtype.TextArrayOID, pgtype.BoolArrayOID}, Run: s.updateRoutes,
	})
}

// readRoutes returns the next batch of open dead letters, within the same row and byte limits as a poll.
func (s *Server) readRoutes(c *Call) ([][]any, error) {
	var limit, bytes int64
	var after []int64
	if err := c.Scan(1, &limit); err != nil {
		return nil, err
	}
	if err := c.Scan(2, &bytes); err != nil {
		return nil, err
	}
	if err := c.Conn.types.Scan(pgtype.Int8ArrayOID, c.formats[4], c.args[4], &after); err != nil {
		return nil, err
	}

	large, err := strconv.Atoi(largeLimit.FindStringSubmatch(c.SQL)[1])
	if err != nil {
		return nil, err
	}

	s.mu.Lock()
	defer s.mu.Unlock()
	var rows [][]any
	total := int64(0)
	owns := c.shard()
	columns := projectionOf(c.SQL)
	for i := int(after[0]); i < len(s.deadLettered) && int64(len(rows)) < limit && total < bytes; i++ {
		if l := s.deadLettered[i]; l.gone == 0 && owns(l.of.key()) {
			size := columns.size(l.of)
			total += int64(size + columns.otherSize(l.of))
			omitted := size > large
			rows = append(rows, append(columns.values(c.Conn, l.of, omitted), strconv.Itoa(i+1), l.topic, l.storedKey(), strconv.FormatBool(l.unknown),
				omitted, int32(c.Conn.pid), markOf(deadLettersOID), total >= bytes, int64(len(rows)+1)))
		}
	}
	return rows, nil
}

func (s *Server) updateRoutes(c *Call) ([][]any, error) {
	var numbers []int64
	var topics []string
	var keys []*string
	var unknown []bool
	for i, dst := range []any{&numbers, &topics, &keys, &unknown} {
		if err := c.Scan(i, dst); err != nil {
			return nil, err
		}
	}

	index := map[*deadLetter]int{}
	s.mu.Lock()
	for i, n := range numbers {
		index[s.deadLettered[n-1]] = i
	}
	s.mu.Unlock()
	listed := func(l *deadLetter) bool { _, ok := index[l]; return ok }
	return s.change(c, "UPDATE", listed, func(l *deadLetter) {
		i := index[l]
		l.topic = topics[i]
		l.unknown = unknown[i]
		l.setKey(keys[i])
	})
}
