package walsender

import (
	"bytes"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"slices"
	"strconv"
	"strings"
	"testing"
)

// script is a Source of messages in a short notation. "S7" and "s7" start the first and a later block of
// transaction 7, "E" ends it, "c7" commits it, and "A7.8" aborts its subtransaction 8. "I8:x" is an Insert
// of x by 8, and "I:x" one outside a block; other types are alike. "k" is a keepalive, and "L" a large message,
// which begins like the rest of its word. The first four bytes of a row or Relation are the table's OID.
type script struct {
	words     []string
	buffer    []byte
	discarded int
}

func be32(n int) []byte { return binary.BigEndian.AppendUint32(nil, uint32(n)) }

func be64(n int) []byte { return binary.BigEndian.AppendUint64(nil, uint64(n)) }

// The commit record of transaction n is at 100n to 100n+1, at time 100n+2.
func commitFields(xid int) []byte {
	return slices.Concat([]byte{0}, be64(100*xid), be64(100*xid+1), be64(100*xid+2))
}

func encode(word string) []byte {
	head, text, _ := strings.Cut(word, ":")
	ids, subID, _ := strings.Cut(head[1:], ".")
	xid, _ := strconv.Atoi(ids)
	sub, _ := strconv.Atoi(subID)
	switch kind := word[:1]; {
	case kind == "S":
		return slices.Concat([]byte("S"), be32(xid), []byte{1})
	case kind == "s":
		return slices.Concat([]byte("S"), be32(xid), []byte{0})
	case kind == "c":
		return slices.Concat([]byte("c"), be32(xid), commitFields(xid))
	case kind == "A":
		return slices.Concat([]byte("A"), be32(xid), be32(sub))
	case kind == "B":
		return slices.Concat([]byte("B"), be64(100*xid), be64(100*xid+2), be32(xid))
	case kind == "C":
		return slices.Concat([]byte("C"), commitFields(xid))
	case xid != 0:
		return slices.Concat([]byte(kind), be32(xid), []byte(text))
	default:
		return []byte(kind + text)
	}
}

func (s *script) Next() (byte, []byte, int, error) {
	clear(s.buffer) // a held message must not alias it
	if len(s.words) == 0 {
		return 0, nil, 0, io.EOF
	}

	word := s.words[0]
	s.words = s.words[1:]
	switch {
	case word == "k":
		return 'd', []byte("k"), 0, nil
	case word == "L":
		return 'd', nil, 5000, nil
	case word[0] == 'L':
		s.buffer = slices.Concat([]byte("w"), make([]byte, HeaderLen-1), encode(word[1:]))
		return 'd', nil, 5000, nil
	}
	s.buffer = slices.Concat([]byte("w"), make([]byte, 16), be64(len(s.words)), encode(word))
	return 'd', s.buffer, 0, nil
}

func (s *script) Head() []byte { return s.buffer }

func (s *script) Discard(n int) { s.discarded += n }

// wanted selects the tables whose description contains "tab".
func wanted(relation []byte) bool { return bytes.Contains(relation, []byte("tab")) }

// expect requires the messages of want, in the notation of script, and returns the error that follows them.
// "3+I:x" is a message that follows three omitted inserts.
func expect(t *testing.T, a *Assembler, want []string) error {
	t.Helper()
	for i, word := range want {
		_, body, large, err := a.Next()
		if n := a.Omitted(); n > 0 {
			var counted bool
			if word, counted = strings.CutPrefix(word, fmt.Sprint(n, "+")); !counted {
				t.Fatalf("message %d of %q follows %d omitted inserts", i, want, n)
			}
		}
		if err != nil || !(word == "L" && large > 0 || word == string(body) || len(body) > HeaderLen && bytes.Equal(body[HeaderLen:], encode(word))) {
			t.Fatalf("message %d of %q is %q: %v", i, want, body, err)
		}
	}

	_, body, _, err := a.Next()
	if err == nil {
		t.Fatalf("%q follows %q", body, want)
	}
	return err
}

func TestAssembler(t *testing.T) {
	const limit = 4 * (HeaderLen + 7 + heldOverhead) // four short messages
	for _, c := range []struct{ name, in, want, fails string }{
		{"protocol 1", "k B1 O:o R:tab1 I:a M:m L C1", "k B1 O:o R:tab1 I:a M:m L C1", ""},
		{"blocks", "S1 O:origin Y1:y R1:tab1 E k s1 I1:a k T1:t E c1 k", "k k B1 Y:y R:tab1 I:a T:t C1 k", ""},
		{"commit order", "S1 I1:a E S2 I2:b E B3 I:c C3 c2 s1 I1:d E c1", "B3 I:c C3 B2 I:b C2 B1 I:a I:d C1", ""},
		{"no published changes", "S1 O:origin E s1 E c1 k", "k", ""},
		{"rollback", "S1 I1:a I2:b E A1.1 k", "k", ""},
		{"released savepoint", "S1 I1:a I2:b E c1", "B1 I:a I:b C1", ""},
		{"savepoint rolled back", "S1 I1:a R8:tab1v2 I8:b E A1.8 s1 R1:tab1 I1:c E c1", "B1 I:a R:tab1 I:c C1", ""},
		{"outer savepoint rolled back", "S1 I1:a I8:b I9:c I8:d E A1.8 c1", "B1 I:a C1", ""},
		{"inner savepoint rolled back", "S1 I2:a I9:b E A1.9 s1 I2:c E c1", "B1 I:a I:c C1", ""},
		{"only savepoint rolled back", "S1 I8:a E A1.8 c1", "", ""},
		{"savepoint without rows rolled back", "S1 I1:a E A1.8 c1", "B1 I:a C1", ""},
		{"abort of an unknown transaction", "A1.8 A1.1 k", "k", ""},
		{"memory is reused", "S1 I1:a I8:b I8:c E A1.8 S2 I2:d I2:e E A2.2 c1 S3 I3:f I3:g I3:h I3:i E c3", "B1 I:a C1 B3 I:f I:g I:h I:i C3", ""},
		{"same description elsewhere", "S1 R1:tab1 I1:a E B2 R:tab1 R:tab2v2 C2 c1", "B2 R:tab1 R:tab2v2 C2 B1 R:tab1 I:a C1", ""},
		{"own ALTER TABLE", "S1 R1:tab1 I1:a R1:tab1v2 I1:b E c1", "B1 R:tab1 I:a R:tab1v2 I:b C1", ""},
		{"logical message", "S1 M1:m E s1 I1:a E c1", "B1 M:m I:a C1", ""},
		{"updates and deletes", "S1 R1:tab1 U1:tab1 D1:tab1 U8:tab1 LU1:tab1 LD1:tab1 I1:tab1 E c1", "B1 R:tab1 I:tab1 C1", ""},
		{"other table", "S1 R1:else" + strings.Repeat(" I1:else", 99) + " E s1 LI1:else I1:tab1 I1:else E c1 k", "B1 R:else 100+I:tab1 1+C1 k", ""},
		{"other table in savepoints", "S1 R1:else I1:else I2:else I1:else I8:else E A1.8 s1 I1:a E c1", "B1 R:else 3+I:a C1", ""},
		{"other table renamed", "S1 R1:else I1:else R1:elsetab I1:else E c1", "B1 R:else 1+R:elsetab I:else C1", ""},
		{"rename rolled back", "S1 R1:elsetab R8:else I8:else E A1.8 s1 I1:else E c1", "B1 R:elsetab I:else C1", ""},
		{"other table in another transaction", "S1 R1:else E S2 I2:else E c2", "B2 I:else C2", ""},
		{"other table described differently", "S1 R1:else I1:else E B2 R:elsev2 C2 c1", "B2 R:elsev2 C2 B1 R:else 1+C1", ""},

		{"overflow", "S1 I1:a I1:b I1:c E S2 I2:d I2:e E c2 k", "", "2 exceeds"},
		{"large row", "S1 L E c1 k", "", "5000 bytes"},
		{"large row of a wanted table", "S1 R1:tab1 LI1:tab1 E c1 k", "", "5000 bytes"},
		{"overflow with subtransactions", "S1 R1:else I2:else I3:else I4:else I5:else I6:else E c1 k", "", "1 exceeds"},
		{"logical message and a rollback", "S7 M7:m E c7 k", "", "savepoint"},
		{"logical message and a rollback before a block", "S7 M7:m E k s7 E k", "k", "savepoint"},
		{"unannounced rollback of omitted rows", "S1 R1:else I1:else I8:else I1:a E c1 k", "", "rolled back"},
		{"other table becomes wanted", "S1 R1:else I1:else E B2 R:elsetab C2 c1 k", "B2 R:elsetab C2", "outdated"},
		{"unannounced rollback", "S1 I1:a I8:b E c1 k", "", "rolled back"},
		{"newer description outside", "S1 R1:tab1 I1:a E B2 R:tab1v2 C2 c1 k", "B2 R:tab1v2 C2", "outdated"},
		{"newer description in a block", "S1 R1:tab1 I1:a E S2 R2:tab1v2 E c2 c1 k", "B2 R:tab1v2 C2", "outdated"},
		{"first block missing", "s1 I1:a E c1 k", "", "out of order"},
		{"first block repeated", "S1 I1:a E S1 I1:a E c1 k", "", "out of order"},
		{"commit without blocks", "c1 k", "", "no blocks"},
		{"commit inside a block", "S1 I1:a c1 k", "", "unexpected"},
		{"truncated message", "S1 I E c1 k", "", "unexpected"},
	} {
		t.Run(c.name, func(t *testing.T) {
			source := &script{words: strings.Fields(c.in)}
			a := NewAssembler(source, AssemblerOptions{
				Limit: limit, Wanted: wanted,
				VerifySubtransactions: func(xids []uint32) error {
					if slices.Max(xids) >= 8 {
						return errors.New("was rolled back in part")
					}
					return nil
				},
				VerifyNoRollback: func(xid uint32) error {
					if xid == 7 {
						return errors.New("has rolled back a savepoint")
					}
					return nil
				},
			})

			err := expect(t, a, strings.Fields(c.want))
			if c.fails == "" && err != io.EOF || c.fails != "" && !(errors.Is(err, ErrNeedsProtocol1) && strings.Contains(err.Error(), c.fails)) {
				t.Errorf("ended with %v, want %q", err, c.fails)
			}
			if again := expect(t, a, nil); again != err { // a later keepalive would confirm the missing transaction
				t.Errorf("%v follows %v", again, err)
			}
			if _, blocks, _ := strings.Cut(c.in, "S1"); source.discarded != 5000*strings.Count(blocks, " L") {
				t.Errorf("discarded %d bytes", source.discarded)
			}
		})
	}
}

// Stream.Behind must compare a transaction's commit with the time when that was sent, not when its rows were.
func TestHeldMessagesHaveTheSendTimeOfTheCommit(t *testing.T) {
	a := NewAssembler(&script{words: strings.Fields("S1 I1:a E c1 k k")}, AssemblerOptions{Limit: 1000})
	for i := range 3 {
		if _, body, _, err := a.Next(); err != nil || !bytes.Equal(body[sendTimeAt:HeaderLen], be64(2)) || a.Replaying() != (i < 2) {
			t.Errorf("message %d is %q, Replaying is %v: %v", i, body, a.Replaying(), err)
		}
	}
}

// history is a random interleaving of transactions with nested savepoints, in both protocols.
type history struct {
	in, want    []string
	xids        int
	aborted     map[uint32]bool
	unannounced bool // a Stream Abort was left out
}

type modelTxn struct {
	stack    []int    // the top-level XID, then those of the open savepoints
	marks    []int    // len(rows) at each savepoint
	rows     []string // that have survived so far
	owners   []int    // their XIDs
	sent     int
	streamed bool

	described bool // the Relation message of the other table has been sent since the last Stream Abort
}

func (h *history) block(t *modelTxn) {
	h.in = append(h.in, fmt.Sprint(map[bool]string{false: "S", true: "s"}[t.streamed], t.stack[0]))
	for ; t.sent < len(t.rows); t.sent++ {
		if !t.described {
			h.in = append(h.in, fmt.Sprintf("R%d:else", t.owners[t.sent]))
			t.described = true
		}
		h.in = append(h.in, fmt.Sprintf("I%d:%s", t.owners[t.sent], t.rows[t.sent]))
	}
	h.in = append(h.in, "E")
	t.streamed = true
}

func (h *history) commit(t *modelTxn) {
	var plain []string
	if len(t.rows) > 0 {
		plain = strings.Fields(fmt.Sprintf("B%d I:%s C%[1]d", t.stack[0], strings.Join(t.rows, " I:")))
	}
	if h.want = append(h.want, plain...); !t.streamed {
		h.in = append(h.in, plain...)
		return
	}
	h.block(t)
	h.in = append(h.in, fmt.Sprint("c", t.stack[0]))
}

func (h *history) rollBack(t *modelTxn, announce bool) {
	from := t.marks[len(t.marks)-1]
	for i := len(t.rows) - 1; i >= from; i-- {
		if xid := t.owners[i]; i < t.sent && !h.aborted[uint32(xid)] {
			h.aborted[uint32(xid)] = true
			h.unannounced = h.unannounced || !announce
			if announce {
				h.in = append(h.in, fmt.Sprintf("A%d.%d", t.stack[0], xid))
				t.described = false
			}
		}
	}

	t.rows = t.rows[:from]
	t.owners = t.owners[:from]
	t.sent = min(t.sent, from)
}

// step applies one random action to t, and reports whether that has ended it.
func (h *history) step(r *rand.Rand, t *modelTxn) (ended bool) {
	switch action := r.IntN(20); {
	case action < 8:
		t.rows = append(t.rows, []string{"else", fmt.Sprint(r.Uint32())}[r.IntN(2)])
		t.owners = append(t.owners, t.stack[len(t.stack)-1])
	case action < 11:
		h.block(t)
	case action < 14:
		h.xids++
		t.stack = append(t.stack, h.xids)
		t.marks = append(t.marks, len(t.rows))
	case action < 17 && len(t.marks) > 0:
		if action > 14 {
			h.rollBack(t, r.IntN(20) > 0)
		}
		t.stack = t.stack[:len(t.stack)-1]
		t.marks = t.marks[:len(t.marks)-1]
	case action == 17:
		h.commit(t)
		return true
	case action == 18:
		h.in = append(h.in, fmt.Sprintf("A%d.%[1]d", t.stack[0]))
		return true
	default:
		h.in = append(h.in, "k")
		h.want = append(h.want, "k")
	}
	return false
}

// withOmittedRows returns a function that reads a history from a, with the omitted rows and without Relation messages.
func withOmittedRows(a *Assembler) func() ([]byte, error) {
	var queue [][]byte
	return func() (body []byte, err error) {
		for len(queue) == 0 {
			if _, body, _, err = a.Next(); err != nil {
				return nil, err
			}
			queue = slices.Repeat([][]byte{append(make([]byte, HeaderLen), encode("I:else")...)}, a.Omitted())
			if len(body) <= HeaderLen || body[HeaderLen] != kindRelation {
				queue = append(queue, body)
			}
		}

		body = queue[0]
		queue = queue[1:]
		return body, nil
	}
}

// The Assembler returns what protocol 1 sends. Only after an unannounced rollback may it stop early.
func TestAssemblerMatchesProtocol1(t *testing.T) {
	stopped := 0
	for seed := range uint64(1000) {
		r := rand.New(rand.NewPCG(seed, 0))
		h := &history{aborted: make(map[uint32]bool)}
		open := make([]*modelTxn, 1+r.IntN(3))
		for range 150 {
			i := r.IntN(len(open))
			if open[i] == nil {
				h.xids++
				open[i] = &modelTxn{stack: []int{h.xids}}
			}
			if h.step(r, open[i]) {
				open[i] = nil
			}
		}

		a := NewAssembler(&script{words: h.in}, AssemblerOptions{Limit: 1 << 20, Wanted: wanted, VerifySubtransactions: func(xids []uint32) error {
			if slices.ContainsFunc(xids, func(xid uint32) bool { return h.aborted[xid] }) {
				return errors.New("was rolled back in part")
			}
			return nil
		}})

		next := withOmittedRows(a)
		for i, word := range h.want {
			body, err := next()
			if errors.Is(err, ErrNeedsProtocol1) && h.unannounced {
				stopped++
				break
			}
			if err != nil || word != string(body) && !bytes.Equal(body[min(len(body), HeaderLen):], encode(word)) {
				t.Fatalf("seed %d: message %d is %q, want %s: %v\n%v", seed, i, body, word, err, h.in)
			}
		}
	}
	if stopped == 0 {
		t.Error("no history had an unannounced rollback")
	}
}

func TestAssemblerPassesOrdinaryRowsWithoutAllocating(t *testing.T) {
	insert := message('d', slices.Concat([]byte("w"), make([]byte, HeaderLen-1), encode("I:row")))
	s := plainStream(t, repeat{messages: bytes.Repeat(insert, 100)}, 1000)
	a := NewAssembler(s, AssemblerOptions{})
	allocs := testing.AllocsPerRun(1000, func() {
		if _, body, _, err := a.Next(); err != nil || &body[len(body)-1] != &s.buf[s.r-1] {
			t.Fatalf("the row was copied: %v", err)
		}
	})
	if allocs > 0 {
		t.Errorf("%v allocations per row", allocs)
	}
}

func TestDiscard(t *testing.T) {
	s := plainStream(t, repeat{messages: slices.Concat(message('d', make([]byte, 2000)), message('d', []byte("next")))}, 1000)
	_, _, large, _ := s.Next()
	if head := s.Head(); len(head) != headLen {
		t.Errorf("the head has %d bytes", len(head))
	}
	s.Discard(large)
	if _, body, _, err := s.Next(); large != 2000 || string(body) != "next" {
		t.Errorf("%q follows %d discarded bytes: %v", body, large, err)
	}
}
