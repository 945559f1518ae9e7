package walsender

import (
	"bytes"
	"encoding/binary"
	"errors"
	"io"
	"math/rand/v2"
	"net"
	"os"
	"strings"
	"testing"
	"time"

	"github.com/jackc/pgx/v5/pgconn"
	"github.com/jackc/pgx/v5/pgproto3"
)

// message frames a body as the server does.
func message(typ byte, body []byte) []byte {
	b := append([]byte{typ, 0, 0, 0, 0}, body...)
	binary.BigEndian.PutUint32(b[1:], uint32(len(body)+4))
	return b
}

// plainStream returns a stream that reads conn without TLS.
func plainStream(t *testing.T, conn net.Conn, limit int) *Stream {
	t.Helper()
	s, err := newStream(&socket{Conn: conn}, limit)
	if err != nil {
		t.Fatal(err)
	}
	return s
}

// drip is a connection that returns data in random pieces, with random deadline errors.
type drip struct {
	net.Conn
	left  []byte
	rnd   *rand.Rand
	ticks bool
}

func (d *drip) Read(p []byte) (int, error) {
	if d.ticks = !d.ticks; d.ticks && d.rnd.IntN(2) == 0 {
		return 0, os.ErrDeadlineExceeded
	}
	if len(d.left) == 0 {
		return 0, io.EOF
	}
	n := copy(p, d.left[:min(len(d.left), 1+d.rnd.IntN(40_000))])
	d.left = d.left[n:]
	return n, nil
}

// Messages of any size are framed correctly despite short reads and deadlines. Those above the
// limit are streamed without growing the buffer.
func TestNextHandlesShortReads(t *testing.T) {
	noise := make([]byte, 2<<20)
	rand.NewChaCha8([32]byte{1}).Read(noise)
	for seed := range uint64(12) {
		rnd := rand.New(rand.NewPCG(seed, 1))
		const limit = 600_000
		var stream []byte
		var want [][]byte
		for range 60 {
			n := rnd.IntN(200)
			switch rnd.IntN(10) {
			case 0:
				n = 0
			case 1:
				n = readBuffer + rnd.IntN(readBuffer)
			case 2:
				n = limit + 1 + rnd.IntN(1000)
			}

			b := noise[rnd.IntN(len(noise)-n):][:n]
			want = append(want, b)
			stream = append(stream, message('d', b)...)
		}

		s := plainStream(t, &drip{left: stream, rnd: rnd}, limit)
		for i := 0; i < len(want); {
			typ, got, large, err := s.Next()
			if errors.Is(err, ErrDeadline) {
				continue
			}
			if err != nil {
				t.Fatalf("seed %d, message %d: %v", seed, i, err)
			}
			if large > 0 {
				if got, err = io.ReadAll(io.LimitReader(s.Large(func() error { return nil }), int64(large))); err != nil {
					t.Fatalf("seed %d, message %d: %v", seed, i, err)
				}
			}
			if typ != 'd' || !bytes.Equal(got, want[i]) {
				t.Fatalf("seed %d, message %d: %d bytes, want %d", seed, i, len(got), len(want[i]))
			}
			i++
		}

		if len(s.buf) > max(limit+frameLen, 2*readBuffer) {
			t.Errorf("seed %d: the buffer has grown to %d bytes", seed, len(s.buf))
		}
	}
}

func TestNextRefusesANegativeLength(t *testing.T) {
	s := plainStream(t, &drip{left: []byte{'d', 0, 0, 0, 1}, rnd: rand.New(rand.NewPCG(1, 1))}, 100)
	for {
		_, _, _, err := s.Next()
		if errors.Is(err, ErrDeadline) {
			continue
		}
		if err == nil {
			t.Fatal("a length below 4 was accepted")
		}
		return
	}
}

// repeat is a connection that returns the same messages forever.
type repeat struct {
	net.Conn
	messages []byte
}

func (r repeat) Read(p []byte) (int, error) { return copy(p, r.messages), nil }

func TestNextDoesNotAllocate(t *testing.T) {
	row := message('d', append([]byte{'w'}, make([]byte, HeaderLen+300)...))
	s := plainStream(t, repeat{messages: bytes.Repeat(row, 100)}, 1000)
	allocated := testing.AllocsPerRun(1000, func() {
		typ, msg, _, err := s.Next()
		if err != nil || typ != 'd' {
			t.Fatalf("message %q: %v", typ, err)
		}
		if data, err := s.Data(msg); err != nil || len(data) != 301 {
			t.Fatalf("%d bytes of pgoutput: %v", len(data), err)
		}
	})
	if allocated != 0 {
		t.Errorf("%v allocations", allocated)
	}
}

// The size limit applies to rows, not to server errors.
func TestNextReturnsALongErrorWhole(t *testing.T) {
	response := &pgproto3.ErrorResponse{Severity: "FATAL", Code: "XX000", Message: strings.Repeat("x", 5000)}
	sent, err := response.Encode(nil)
	if err != nil {
		t.Fatal(err)
	}

	client, server := net.Pipe()
	defer client.Close()
	go server.Write(sent)
	typ, body, large, err := plainStream(t, client, 100).Next()
	if typ != 'E' || large != 0 || err != nil {
		t.Fatalf("message %q, %d bytes are left to the caller, %v", typ, large, err)
	}
	if pg, ok := errors.AsType[*pgconn.PgError](ServerError(body)); !ok || pg.Message != response.Message {
		t.Errorf("%v", ServerError(body))
	}
}

// sinkConn is a connection that records writes.
type sinkConn struct {
	net.Conn
	wrote []byte
}

func (s *sinkConn) Write(b []byte) (int, error)      { s.wrote = append(s.wrote, b...); return len(b), nil }
func (s *sinkConn) SetWriteDeadline(time.Time) error { return nil }
func (s *sinkConn) field(at int) uint64              { return binary.BigEndian.Uint64(s.wrote[at:]) }

func TestStatusLayout(t *testing.T) {
	c := &sinkConn{}
	s := plainStream(t, c, 100)
	if err := s.SendStatus(0x10, 0x20, epoch.Add(3*time.Microsecond), true); err != nil {
		t.Fatal(err)
	}
	if len(c.wrote) != 39 || c.wrote[0] != 'd' || binary.BigEndian.Uint32(c.wrote[1:]) != 38 || c.wrote[5] != 'r' {
		t.Fatalf("frame % x", c.wrote)
	}
	if c.field(6) != 0x20 || c.field(14) != 0x20 || c.field(22) != 0x20 || c.field(30) != 3 || c.wrote[38] != 1 {
		t.Errorf("status % x: the written LSN must not be less than the flushed LSN", c.wrote)
	}
}

func TestLargeSendsStatusWhileALargeRowArrives(t *testing.T) {
	server, client := net.Pipe()
	defer server.Close()
	s := plainStream(t, client, 10)
	ticks := 0
	r := s.Large(func() error {
		ticks++
		client.SetReadDeadline(time.Time{})
		go server.Write([]byte("row"))
		return nil
	})

	client.SetReadDeadline(time.Unix(1, 0))
	buf := make([]byte, 3)
	if _, err := io.ReadFull(r, buf); err != nil || string(buf) != "row" || ticks == 0 {
		t.Errorf("%q after %d ticks: %v", buf, ticks, err)
	}
}
