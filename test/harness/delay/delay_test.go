package delay

import (
	"bytes"
	"crypto/rand"
	"io"
	"net"
	"testing"
	"time"
)

func TestProxyDelaysAndPreservesData(t *testing.T) {
	const roundTrip = 100 * time.Millisecond
	sent := make([]byte, 1<<20)
	rand.Read(sent)
	echo, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer echo.Close()

	go func() {
		if conn, err := echo.Accept(); err == nil {
			io.CopyN(conn, conn, int64(len(sent)))
			conn.Close()
		}
	}()

	p, err := Listen()
	if err != nil {
		t.Fatal(err)
	}
	defer p.Close()

	p.To(echo.Addr().String())
	p.SetRoundTrip(roundTrip)
	conn, err := net.Dial("tcp", p.Addr())
	if err != nil {
		t.Fatal(err)
	}
	defer conn.Close()

	began := time.Now()
	go conn.Write(sent)
	got, err := io.ReadAll(conn)
	if took := time.Since(began); err != nil || !bytes.Equal(got, sent) || took < roundTrip {
		t.Errorf("received %d of %d bytes after %v: %v", len(got), len(sent), took, err)
	}
}
