package pgfake

import (
	"fmt"
	"regexp"
	"strconv"
	"strings"

	"github.com/jackc/pgx/v5/pgproto3"
	"github.com/jackc/pgx/v5/pgtype"

	"walrelay/outbox"
)

// Statement is one statement that the server knows.
type Statement struct {
	Match   func(sql string) bool // see Tagged and Containing
	Params  []uint32              // parameter types; if nil, inferred from casts, or text
	Columns []Column              // result columns; empty if the statement returns no rows
	// Describe replaces Columns if the result depends on the statement's text.
	Describe func(sql string) []Column
	Run      func(*Call) ([][]any, error)
}

// Column is one column of a result.
type Column struct {
	Name string
	OID  uint32
}

// Tagged matches statements that begin with the comment /* walrelay:name */.
func Tagged(name string) func(string) bool {
	prefix := "/* walrelay:" + name + " */"
	return func(sql string) bool { return strings.HasPrefix(strings.TrimSpace(sql), prefix) }
}

// Containing matches statements by a piece of their text, in any case.
func Containing(piece string) func(string) bool {
	piece = strings.ToLower(piece)
	return func(sql string) bool { return strings.Contains(strings.ToLower(sql), piece) }
}

// Handle registers a statement. Later handlers take precedence, so tests can override any.
func (s *Server) Handle(st Statement) {
	s.statements.Lock()
	defer s.statements.Unlock()
	s.statements.list = append(s.statements.list, st)
	s.statements.matched = nil
}

// Unhandled returns the statements that matched no handler.
func (s *Server) Unhandled() []string {
	s.statements.Lock()
	defer s.statements.Unlock()
	return append([]string(nil), s.statements.unhandled...)
}

func (s *Server) lookup(sql string) (Statement, *Error) {
	s.statements.Lock()
	defer s.statements.Unlock()
	list := s.statements.list
	if i, ok := s.statements.matched[sql]; ok {
		return list[i], nil
	}
	if s.statements.matched == nil {
		s.statements.matched = make(map[string]int)
	}

	for i := len(list) - 1; i >= 0; i-- {
		if list[i].Match(sql) {
			s.statements.matched[sql] = i
			return list[i], nil
		}
	}
	s.statements.unhandled = append(s.statements.unhandled, sql)
	return Statement{}, &Error{Code: "0A000", Message: "pgfake has no handler for this statement", Detail: sql}
}

// Call is one execution of a statement.
type Call struct {
	Conn *Conn
	SQL  string // as it was sent, tag included
	Tag  string // CommandComplete tag; default "SELECT n"

	oids    []uint32
	formats []int16
	args    [][]byte
}

// NArgs is the number of parameters.
func (c *Call) NArgs() int { return len(c.args) }

// Scan decodes parameter i, counted from 0, into dst.
func (c *Call) Scan(i int, dst any) error {
	if i >= len(c.args) {
		return &Error{Code: "08P01", Message: fmt.Sprintf("parameter %d is missing", i+1)}
	}
	if err := c.scan(i, dst); err != nil {
		return &Error{Code: "22P02", Message: fmt.Sprintf("parameter %d: %v", i+1, err)}
	}
	return nil
}

// scan decodes parameter i. It also converts row ids to internal row numbers, and parses event ids
// that are sent as text.
func (c *Call) scan(i int, dst any) error {
	scan := func(dst any) error { return c.Conn.types.Scan(c.oids[i], c.formats[i], c.args[i], dst) }
	var one string
	var all []string
	var err error
	switch of := c.oids[i]; dst := dst.(type) {
	case *int64:
		if of == pgtype.TextOID {
			err = scan(&one)
			*dst = c.Conn.s.number(one)
			return err
		}
	case *[16]byte:
		if of == pgtype.TextOID {
			err = scan(&one)
			*dst, _ = outbox.ParseEventID(one)
			return err
		}
	case *[]int64:
		*dst, err = c.numbersOf(i)
		return err
	case *[][16]byte:
		if of == pgtype.TextArrayOID {
			err = scan(&all)
			*dst = make([][16]byte, len(all))
			for k := range all {
				(*dst)[k], _ = outbox.ParseEventID(all[k])
			}
			return err
		}
	}
	return scan(dst)
}

// plan is a statement that was parsed.
type plan struct {
	sql    string
	st     Statement
	params []uint32
}

var (
	paramCast = regexp.MustCompile(`\$(\d+)(?:\s*::\s*([a-z][a-z0-9_]*(?:\[\])?))?`)
	castOIDs  = map[string]uint32{
		"bool": pgtype.BoolOID, "boolean": pgtype.BoolOID, "text": pgtype.TextOID, "uuid": pgtype.UUIDOID,
		"int": pgtype.Int4OID, "int4": pgtype.Int4OID, "integer": pgtype.Int4OID,
		"int8": pgtype.Int8OID, "bigint": pgtype.Int8OID, "oid": pgtype.OIDOID,
		"timestamptz": pgtype.TimestamptzOID, "jsonb": pgtype.JSONBOID, "xid": pgtype.XIDOID, "name": pgtype.NameOID,
		"int[]": pgtype.Int4ArrayOID, "int4[]": pgtype.Int4ArrayOID, "integer[]": pgtype.Int4ArrayOID,
		"int8[]": pgtype.Int8ArrayOID, "bigint[]": pgtype.Int8ArrayOID,
		"text[]": pgtype.TextArrayOID, "uuid[]": pgtype.UUIDArrayOID, "bool[]": pgtype.BoolArrayOID, "boolean[]": pgtype.BoolArrayOID,
	}
)

// parse finds the handler and the parameter types. In order of precedence, types come from the
// client, the handler or a cast, and default to text.
func (s *Server) parse(sql string, given []uint32) (*plan, *Error) {
	st, err := s.lookup(sql)
	if err != nil {
		return nil, err
	}
	if st.Describe != nil {
		st.Columns = st.Describe(sql)
	}

	p := &plan{sql: sql, st: st}
	outsideBlock, _, _ := strings.Cut(sql, " DO $walrelay$") // a $1 in its body is no parameter of the statement
	for _, m := range paramCast.FindAllStringSubmatch(outsideBlock, -1) {
		n, err := strconv.Atoi(m[1])
		if err != nil || n < 1 || n > 1<<16 {
			continue
		}
		for len(p.params) < n {
			p.params = append(p.params, 0)
		}
		if oid := castOIDs[m[2]]; oid != 0 && p.params[n-1] == 0 {
			p.params[n-1] = oid
		}
	}

	for i := range p.params {
		switch {
		case i < len(given) && given[i] != 0:
			p.params[i] = given[i]
		case i < len(st.Params):
			p.params[i] = st.Params[i]
		case p.params[i] == 0:
			p.params[i] = pgtype.TextOID
		}
	}
	return p, nil
}

// fields describes the result in the formats that the client asked for.
func fields(columns []Column, formats []int16) *pgproto3.RowDescription {
	d := &pgproto3.RowDescription{}
	for i, col := range columns {
		d.Fields = append(d.Fields, pgproto3.FieldDescription{
			Name: []byte(col.Name), DataTypeOID: col.OID, DataTypeSize: -1, TypeModifier: -1, Format: format(formats, i),
		})
	}
	return d
}

// format applies Bind's format codes: none means text, one applies to all values, and otherwise
// each value has its own.
func format(formats []int16, i int) int16 {
	switch {
	case len(formats) == 0:
		return 0
	case len(formats) == 1:
		return formats[0]
	case i < len(formats):
		return formats[i]
	}
	return 0
}

// sendRows encodes the rows of a result.
func (c *Conn) sendRows(columns []Column, formats []int16, rows [][]any) *Error {
	for _, row := range rows {
		if len(row) != len(columns) {
			return &Error{Code: "XX000", Message: fmt.Sprintf("pgfake: a handler returned %d values for %d columns", len(row), len(columns))}
		}

		msg := &pgproto3.DataRow{Values: make([][]byte, len(row))}
		for i, v := range row {
			if text, ok := v.(printed); ok && format(formats, i) == 0 {
				msg.Values[i] = text
				continue
			}
			b, err := c.types.Encode(columns[i].OID, format(formats, i), v, make([]byte, 0, 16))
			if err != nil {
				return &Error{Code: "XX000", Message: fmt.Sprintf("pgfake: column %q: %v", columns[i].Name, err)}
			}
			msg.Values[i] = b
		}
		c.send(msg)
	}
	return nil
}
