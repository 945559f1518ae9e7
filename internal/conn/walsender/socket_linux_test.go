package walsender

import (
	"bytes"
	"errors"
	"io"
	"math/rand/v2"
	"net"
	"os"
	"path/filepath"
	"sync"
	"testing"
	"time"
)

// sockets runs test with a connected socket and its peer, over TCP and over a Unix socket.
func sockets(t *testing.T, test func(t *testing.T, s, peer net.Conn)) {
	for network, address := range map[string]string{"tcp": "127.0.0.1:0", "unix": filepath.Join(t.TempDir(), "s")} {
		t.Run(network, func(t *testing.T) {
			l, err := net.Listen(network, address)
			if err != nil {
				t.Fatal(err)
			}
			defer l.Close()
			conn, err := net.Dial(network, l.Addr().String())
			if err != nil {
				t.Fatal(err)
			}
			peer, err := l.Accept()
			if err != nil {
				t.Fatal(err)
			}
			defer peer.Close()
			s, err := detach(conn)
			if err != nil {
				t.Fatal(err)
			}
			defer s.Close()
			if _, ok := s.(*socket); !ok {
				t.Fatalf("a plain connection became a %T", s)
			}
			test(t, s, peer)
		})
	}
}

func TestSocketRoundTrip(t *testing.T) {
	sockets(t, func(t *testing.T, s, peer net.Conn) {
		sent := make([]byte, 5<<20) // more than any kernel buffer holds
		rand.NewChaCha8([32]byte{7}).Read(sent)
		go io.Copy(peer, peer) // an echo
		go s.Write(sent)
		got := make([]byte, len(sent))
		if _, err := io.ReadFull(s, got); err != nil || !bytes.Equal(got, sent) {
			t.Fatalf("what came back differs: %v", err)
		}
		peer.Close()
		if n, err := s.Read(got); n != 0 || err != io.EOF {
			t.Errorf("after the end: %d bytes, %v", n, err)
		}
	})
}

// A closed connection is detected while data is still unread.
func TestSocketEnded(t *testing.T) {
	sockets(t, func(t *testing.T, s, peer net.Conn) {
		peer.Write([]byte("unread"))
		ended := s.(*socket).Ended
		if ended() {
			t.Error("Ended is true for an open connection")
		}
		peer.Close()
		for deadline := time.Now().Add(10 * time.Second); !ended() && time.Now().Before(deadline); {
			time.Sleep(time.Millisecond) // the close is delivered asynchronously
		}
		if !ended() {
			t.Error("Ended is false for a closed connection")
		}
		if got, err := io.ReadAll(s); string(got) != "unread" || err != nil {
			t.Errorf("read %q, %v", got, err)
		}
	})
}

// Changing the deadline affects both blocked and later reads.
func TestSocketDeadlines(t *testing.T) {
	sockets(t, func(t *testing.T, s, peer net.Conn) {
		one := make([]byte, 1)
		s.SetReadDeadline(time.Now().Add(time.Millisecond))
		if _, err := s.Read(one); !errors.Is(err, os.ErrDeadlineExceeded) {
			t.Errorf("expiring deadline: %v", err)
		}
		s.SetReadDeadline(time.Time{})
		read := make(chan error)
		go func() { _, err := s.Read(one); read <- err }()
		s.SetReadDeadline(time.Unix(1, 0))
		if err := <-read; !errors.Is(err, os.ErrDeadlineExceeded) {
			t.Errorf("a deadline that is moved into the past: %v", err)
		}
		// As with net.Conn, an expired deadline takes precedence over available data.
		peer.Write([]byte{1})
		if _, err := s.Read(one); !errors.Is(err, os.ErrDeadlineExceeded) {
			t.Errorf("a passed deadline with something to read: %v", err)
		}
		s.SetReadDeadline(time.Now().Add(time.Hour))
		if n, err := s.Read(one); n != 1 || err != nil {
			t.Errorf("the byte: %d, %v", n, err)
		}
	})
}

// Close interrupts a blocked read. Later calls fail without using the descriptor, which may have
// been reused.
func TestSocketClose(t *testing.T) {
	sockets(t, func(t *testing.T, s, peer net.Conn) {
		var g sync.WaitGroup
		g.Go(func() {
			if n, err := s.Read(make([]byte, 1)); n != 0 || err == nil {
				t.Errorf("blocked read: %d, %v", n, err)
			}
		})
		g.Go(func() { s.Close() })
		g.Go(func() { s.SetReadDeadline(time.Unix(1, 0)) })
		g.Wait()
		if _, err := s.Read(make([]byte, 1)); !errors.Is(err, net.ErrClosed) {
			t.Errorf("read: %v", err)
		}
		if _, err := s.Write(make([]byte, 1)); !errors.Is(err, net.ErrClosed) {
			t.Errorf("write: %v", err)
		}
		if err := s.SetReadDeadline(time.Now()); !errors.Is(err, net.ErrClosed) {
			t.Errorf("deadline: %v", err)
		}
		if err := s.Close(); !errors.Is(err, net.ErrClosed) {
			t.Errorf("close: %v", err)
		}
		if n, err := peer.Read(make([]byte, 1)); n != 0 || err == nil {
			t.Errorf("the peer did not see the close: %d, %v", n, err)
		}
	})
}

// gather returns all buffered data and does not block if there is none.
func TestSocketGathers(t *testing.T) {
	sockets(t, func(t *testing.T, s, peer net.Conn) {
		for range 100 {
			peer.Write(make([]byte, 100))
		}
		buf := make([]byte, 100_000)
		if n := s.(*socket).gather(buf); n != 10_000 {
			t.Errorf("got %d bytes, want 10000", n)
		}
		if n := s.(*socket).gather(buf); n != 0 {
			t.Errorf("got %d bytes, want 0", n)
		}
	})
}

// A connection without a file descriptor is returned unchanged.
func TestDetachIgnoresOtherConnections(t *testing.T) {
	a, b := net.Pipe()
	defer a.Close()
	defer b.Close()
	if s, err := detach(a); s != a || err != nil {
		t.Errorf("%T, %v", s, err)
	}
}
