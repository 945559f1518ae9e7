package auth

import (
	"context"
	"errors"
	"io"
	"net"
	"strings"
	"testing"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
)

func TestAnswersOfBrokersGetNoTLSHint(t *testing.T) {
	for _, err := range []error{kerr.LeaderNotAvailable, errors.New("a broker has answered with outdated metadata")} {
		if hint, refused := new(Config).Explain(err); hint != "" || refused {
			t.Errorf("%v: got the hint %q, and refused is %t", err, hint, refused)
		}
	}
}

// The hint depends on the wording of kgo's error. Java answers plaintext with an alert, whereas crypto/tls only disconnects.
func TestAnswerOfATLSListenerToPlaintextGetsTLSHint(t *testing.T) {
	for listener, answer := range map[string][]byte{
		"a broker":                      {21, 3, 3, 0, 2, 2, 80}, // TLS 1.2, fatal, internal_error
		"an ingress that routes by SNI": []byte("HTTP/1.1 400 Bad Request\r\n"),
	} {
		client, err := kgo.NewClient(kgo.Dialer(func(context.Context, string, string) (net.Conn, error) {
			near, far := net.Pipe()
			go func() { _, _ = io.Copy(io.Discard, far) }()
			go func() { _, _ = far.Write(answer) }()
			return near, nil
		}))
		if err != nil {
			t.Fatal(err)
		}
		defer client.Close()

		err = client.Ping(t.Context())
		if hint, _ := new(Config).Explain(err); !strings.Contains(hint, "probably requires TLS: set KAFKA_TLS=true") {
			t.Errorf("%s: got the hint %q for %v", listener, hint, err)
		}
	}
}
