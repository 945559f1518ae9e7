package auth

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/sasl"
	"go.uber.org/goleak"
)

func TestMain(m *testing.M) { goleak.VerifyTestMain(m) }

func secretOf(value string) Secret { return Secret{value: value} }

// The file is reloaded for each authentication. If it is unreadable, the last value is used.
func TestSecretIsReloaded(t *testing.T) {
	var log bytes.Buffer
	path := filepath.Join(t.TempDir(), "password")
	write := func(content string) {
		if err := os.WriteFile(path, []byte(content), 0o600); err != nil {
			t.Fatal(err)
		}
	}

	s := Secret{value: "first", path: path}
	f := NewSecretFile(s, "KAFKA_SASL_PASSWORD", slog.New(slog.NewTextHandler(&log, nil)))
	expect := func(want string, warnings int) {
		t.Helper()
		if got, n := f.Read(), strings.Count(log.String(), "KAFKA_SASL_PASSWORD_FILE"); got != want || n != warnings {
			t.Errorf("got %q, want %q; logged %d times, want %d", got, want, n, warnings)
		}
	}
	expect("first", 1) // the file is missing
	expect("first", 1)

	write("second\r\n")
	expect("second", 1)
	write("")
	expect("second", 2)
	write("third\n")
	expect("third", 2)
}

// Only certificate and credential errors count as authentication failures.
func TestIsFailure(t *testing.T) {
	for err, want := range map[error]bool{
		fmt.Errorf("login: %w", kerr.SaslAuthenticationFailed):          true,
		kerr.UnsupportedSaslMechanism:                                   true,
		&net.OpError{Op: "remote error", Err: errors.New("tls: bad")}:   true,
		&tokenError{err: io.EOF, denied: true}:                          true,
		&tokenError{err: io.EOF}:                                        false,
		kerr.ClusterAuthorizationFailed:                                 false, // a missing ACL; Classify makes it Fatal
		&net.OpError{Op: "dial", Err: errors.New("connection refused")}: false,
		&kgo.ErrFirstReadEOF{}:                                          false,
		io.EOF:                                                          false,
		context.DeadlineExceeded:                                        false,
		kerr.NotLeaderForPartition:                                      false,
	} {
		if IsFailure(err) != want {
			t.Errorf("%v: %v, want %v", err, !want, want)
		}
	}
}

// authenticate returns the first SASL message of a mechanism.
func authenticate(t *testing.T, m sasl.Mechanism, host string) (string, error) {
	t.Helper()
	_, message, err := m.Authenticate(t.Context(), host)
	return string(message), err
}
