package sink

import (
	"crypto/tls"
	"encoding/pem"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net"
	"net/http/httptest"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"testing"

	"github.com/prometheus/client_golang/prometheus"

	"walrelay/sink/auth"
)

// The environment of the process that TestAbandonedRequestIsDiscarded starts.
const (
	envSenderBroker = "TEST_SENDER_BROKER"
	envSenderCA     = "TEST_SENDER_CA_FILE"
)

// The broker does not read, so most of a request is still in the sender's kernel when the connection is
// closed. After an ordinary close, the broker would go on to receive those bytes, and then the end of the stream.
func TestAbandonedRequestIsDiscarded(t *testing.T) {
	if broker := os.Getenv(envSenderBroker); broker != "" {
		sendUntilEndOfInput(t, broker, os.Getenv(envSenderCA))
		return
	}

	t.Parallel()
	for _, c := range []struct{ secure, killed bool }{{false, false}, {false, true}, {true, false}, {true, true}} {
		t.Run(fmt.Sprintf("tls=%v,killed=%v", c.secure, c.killed), func(t *testing.T) {
			listener, err := net.Listen("tcp", "127.0.0.1:0")
			if err != nil {
				t.Fatal(err)
			}
			defer listener.Close()

			caFile := ""
			if c.secure {
				listener, caFile = withTLS(t, listener)
			}

			sender := exec.CommandContext(t.Context(), os.Args[0], "-test.run=^TestAbandonedRequestIsDiscarded$")
			sender.Env = append(os.Environ(), envSenderBroker+"="+listener.Addr().String(), envSenderCA+"="+caFile)
			input, err := sender.StdinPipe()
			if err != nil {
				t.Fatal(err)
			}

			var output []byte
			exited := make(chan error, 1)
			go func() {
				var err error
				output, err = sender.CombinedOutput()
				listener.Close() // ends Accept if the sender has failed
				exited <- err
			}()

			conn, err := listener.Accept()
			if err != nil {
				err = errors.Join(err, <-exited)
				t.Fatalf("%v\n%s", err, output)
			}
			defer conn.Close()
			if _, err := conn.Read(make([]byte, 1)); err != nil {
				t.Fatal(err)
			}
			if c.killed {
				fmt.Fprint(input, "kill")
			}

			input.Close()
			if err := <-exited; (err != nil) != c.killed {
				t.Fatalf("the sender ended with %v:\n%s", err, output)
			}
			if n, err := io.Copy(io.Discard, conn); !errors.Is(err, syscall.ECONNRESET) {
				t.Errorf("the broker read %d more bytes and then got the error %v, want a reset", n, err)
			}
		})
	}
}

// withTLS returns a listener that serves TLS, and the file with its CA.
func withTLS(t *testing.T, plain net.Listener) (net.Listener, string) {
	server := httptest.NewTLSServer(nil) // only for its certificate
	defer server.Close()
	caFile := filepath.Join(t.TempDir(), "ca.pem")
	if err := os.WriteFile(caFile, pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: server.Certificate().Raw}), 0o600); err != nil {
		t.Fatal(err)
	}
	// A ticket that the client has not read would by itself turn its close into a reset.
	return tls.NewListener(plain, &tls.Config{Certificates: server.TLS.Certificates, SessionTicketsDisabled: true}), caFile
}

// sendUntilEndOfInput writes more than the kernel's buffers hold to a connection of a producer. At the end of
// its input it closes the connection, or kills its process if the input says so.
func sendUntilEndOfInput(t *testing.T, broker, caFile string) {
	cfg := testConfig([]string{broker})
	cfg.TLS = auth.TLSConfig{Enabled: caFile != "", CAFile: caFile}
	p, err := New(cfg, prometheus.NewRegistry(), slog.New(slog.DiscardHandler))
	if err != nil {
		t.Fatal(err)
	}
	defer p.Close(t.Context())

	conn, err := p.dial(t.Context(), "tcp", broker)
	if err != nil {
		t.Fatal(err)
	}
	defer conn.Close()

	go conn.Write(make([]byte, 64<<20))
	input, err := io.ReadAll(os.Stdin)
	if err != nil {
		t.Fatal(err)
	}
	if string(input) == "kill" {
		self, _ := os.FindProcess(os.Getpid()) // cannot fail for a running process
		t.Fatal(self.Kill())
	}
}

// Close waits for the broker's responses, so its reset finds nothing to discard.
func TestOrderlyCloseLosesNothing(t *testing.T) {
	k := anyKafka(t)
	topic := name(t, "closed")
	k.create(t, topic, 3, nil)
	p := start(t, k, func(c *Config) { c.Compression = "none" })
	const records = 400
	for i := range records {
		p.send(uint64(i), topic, fmt.Sprint(i), strings.Repeat("v", 10_000))
	}

	p.Close(t.Context())
	if failed := p.acks.wait(t, records); len(failed) > 0 || k.end(t, topic) != records {
		t.Errorf("%d of %d records were written; failures: %v", k.end(t, topic), records, failed)
	}
}
