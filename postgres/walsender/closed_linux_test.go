package walsender

import (
	"net"
	"path/filepath"
	"testing"
	"time"
)

// A closed connection is detected while a message is still unread.
func TestEnded(t *testing.T) {
	eachTransport(t, func(t *testing.T, connect connectFunc) {
		for network, address := range map[string]string{"tcp": "127.0.0.1:0", "unix": filepath.Join(t.TempDir(), "s")} {
			l, err := net.Listen(network, address)
			if err != nil {
				t.Fatal(err)
			}
			defer l.Close()

			client, err := net.Dial(network, l.Addr().String())
			if err != nil {
				t.Fatal(err)
			}
			defer client.Close()

			server, err := l.Accept()
			if err != nil {
				t.Fatal(err)
			}

			s, peer := connect(t, client, server)
			peer.Write(message('N', []byte("unread")))
			if s.Ended() {
				t.Errorf("%s: Ended is true for an open connection", network)
			}

			peer.Close()
			for deadline := time.Now().Add(10 * time.Second); !s.Ended() && time.Now().Before(deadline); {
				time.Sleep(time.Millisecond) // the close is delivered asynchronously
			}
			if !s.Ended() {
				t.Errorf("%s: Ended is false for a closed connection", network)
			}
			if _, body, _, err := s.Next(); string(body) != "unread" || err != nil {
				t.Errorf("%s: read %q, %v", network, body, err)
			}
		}
	})
}
