package walsender

import (
	"bytes"
	"crypto/tls"
	"encoding/binary"
	"errors"
	"net"
	"net/http/httptest"
	"testing"
	"testing/synctest"
	"time"
)

// eachTransport runs test with and without TLS. connect returns a stream on client, and the end of
// server to which the test writes.
func eachTransport(t *testing.T, test func(t *testing.T, connect connectFunc)) {
	holder := httptest.NewTLSServer(nil) // only its certificate is used
	holder.Close()
	t.Run("plain", func(t *testing.T) {
		test(t, func(t *testing.T, client, server net.Conn) (*Stream, net.Conn) {
			return plainStream(t, client, 1000), server
		})
	})

	t.Run("TLS", func(t *testing.T) {
		test(t, func(t *testing.T, client, server net.Conn) (*Stream, net.Conn) {
			peer := tls.Server(server, &tls.Config{Certificates: holder.TLS.Certificates, SessionTicketsDisabled: true})
			conn := tls.Client(&socket{Conn: client}, &tls.Config{InsecureSkipVerify: true})
			accepted := make(chan error, 1)
			go func() { accepted <- peer.Handshake() }()
			if err := errors.Join(conn.Handshake(), <-accepted); err != nil {
				t.Fatal(err)
			}

			s, err := newStream(conn, 1000)
			if err != nil {
				t.Fatal(err)
			}
			return s, peer
		})
	})
}

type connectFunc = func(t *testing.T, client, server net.Conn) (*Stream, net.Conn)

// spool collects writes once held is set, as the kernel's buffers do.
type spool struct {
	net.Conn
	held *bytes.Buffer
}

func (s *spool) Write(p []byte) (int, error) {
	if s.held == nil {
		return s.Conn.Write(p)
	}
	return s.held.Write(p)
}

// row returns an XLogData message that was sent at the given time.
func row(sent time.Time) []byte {
	body := make([]byte, HeaderLen+300)
	body[0] = 'w'
	binary.BigEndian.PutUint64(body[sendTimeAt:], uint64(serverTime(sent)))
	return message('d', body)
}

// The walsender puts each message in a TLS record of its own. The pauses and flushes of a backlog must
// still happen once per batch that has arrived. The clock is virtual, so it counts only the pauses.
func TestBacklogIsReadInBatches(t *testing.T) {
	const batches, rows = 20, 100
	eachTransport(t, func(t *testing.T, connect connectFunc) {
		synctest.Test(t, func(t *testing.T) {
			client, server := net.Pipe()
			defer client.Close()
			kernel := &spool{Conn: server}
			s, peer := connect(t, client, kernel)
			flushes := 0
			began := time.Now()
			s.before = func() { flushes++ }
			s.Committed(began.Add(-time.Minute))

			go func() {
				for range batches {
					kernel.held = new(bytes.Buffer)
					for range rows {
						peer.Write(row(began))
					}
					server.Write(kernel.held.Bytes())
				}
			}()

			for i := range batches * rows {
				_, msg, _, err := s.Next()
				if err == nil {
					_, err = s.Data(msg)
				}
				if err != nil || !s.Behind() {
					t.Fatalf("row %d: Behind is %v: %v", i, s.Behind(), err)
				}
			}

			if paused, want := time.Since(began), (batches-1)*gatherPause; paused != want || flushes != batches || s.Fills() != batches {
				t.Errorf("paused for %v, with %d flushes and %d reads; want %v, and %d of each", paused, flushes, s.Fills(), want, batches)
			}
		})
	})
}

// A pause would limit the throughput if more data is waiting already.
func TestNoPauseAfterAFullRead(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		began := time.Now()
		s := plainStream(t, repeat{messages: bytes.Repeat(row(began), 2*readBuffer/300)}, 1000)
		s.behind = true
		for range 10 {
			s.r = 0
			s.w = 0
			if err := s.fill(); err != nil {
				t.Fatal(err)
			}
		}

		if paused := time.Since(began); paused != 0 {
			t.Errorf("paused for %v", paused)
		}
	})
}

// The relay interrupts reads with deadlines, which can expire in the middle of a TLS record.
func TestDeadlineInsideAMessage(t *testing.T) {
	eachTransport(t, func(t *testing.T, connect connectFunc) {
		synctest.Test(t, func(t *testing.T) {
			client, server := net.Pipe()
			defer client.Close()
			kernel := &spool{Conn: server}
			s, peer := connect(t, client, kernel)
			sent := row(time.Now())
			kernel.held = new(bytes.Buffer)
			peer.Write(sent)

			go func() {
				server.Write(kernel.held.Next(100))
				time.Sleep(2 * time.Second)
				server.Write(kernel.held.Bytes())
			}()

			s.SetReadDeadline(time.Now().Add(time.Second))
			if _, _, _, err := s.Next(); !errors.Is(err, ErrDeadline) {
				t.Errorf("an incomplete message: %v, want ErrDeadline", err)
			}
			s.SetReadDeadline(time.Time{})
			if _, body, _, err := s.Next(); err != nil || !bytes.Equal(body, sent[frameLen:]) {
				t.Errorf("after the deadline: %d bytes, %v", len(body), err)
			}
		})
	})
}

func TestStreamNeedsDialer(t *testing.T) {
	if _, err := newStream(repeat{}, 100); err == nil {
		t.Error("a connection without batching was accepted")
	}
}

func TestUnread(t *testing.T) {
	next := func(t *testing.T, s *Stream) {
		t.Helper()
		_, msg, _, err := s.Next()
		if err == nil {
			_, err = s.Data(msg)
		}
		if err != nil {
			t.Fatal(err)
		}
	}

	t.Run("a slow server, and then a pause of the client", func(t *testing.T) {
		synctest.Test(t, func(t *testing.T) {
			client, server := net.Pipe()
			defer client.Close()
			s := plainStream(t, client, 1000)
			go func() {
				time.Sleep(time.Minute)
				server.Write(row(time.Now()))
				server.Write(row(time.Now()))
			}()

			next(t, s)
			if got := s.Unread(time.Now()); got != 0 {
				t.Errorf("after waiting for the server, Unread is %v", got)
			}

			time.Sleep(time.Minute)
			next(t, s)
			if got := s.Unread(time.Now()); got.Round(time.Second) != time.Minute {
				t.Errorf("after a pause of a minute, Unread is %v", got)
			}
		})
	})

	// A walsender that is blocked takes the send time only when it can continue.
	t.Run("a socket that stays full", func(t *testing.T) {
		synctest.Test(t, func(t *testing.T) {
			s := plainStream(t, repeat{messages: bytes.Repeat(row(time.Now().Add(time.Hour)), 2*readBuffer/300)}, 1000)
			for range 10 {
				s.r = 0
				s.w = 0
				next(t, s)
				time.Sleep(time.Second)
			}

			if got := s.Unread(time.Now()); got != 10*time.Second {
				t.Errorf("Unread is %v, want 10s", got)
			}
		})
	})
}
