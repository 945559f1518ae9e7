package sink

import (
	"log/slog"
	"sync"

	"walrelay/internal/base/plain"
)

// A Secret is a password or token that is redacted when formatted, marshaled or logged. If it comes
// from a file, the file is reloaded for each authentication, which allows rotation.
type Secret struct{ value, path string }

const redacted = "(secret)"

// UnmarshalText sets the value.
func (s *Secret) UnmarshalText(text []byte) error {
	s.value = string(text)
	return nil
}

// FromFile records the path from which the value was read.
func (s *Secret) FromFile(path string) { s.path = path }

func (s Secret) String() string               { return redacted }
func (s Secret) GoString() string             { return redacted }
func (s Secret) LogValue() slog.Value         { return slog.StringValue(redacted) }
func (s Secret) MarshalText() ([]byte, error) { return []byte(redacted), nil }

func (s Secret) set() bool { return s.value != "" }

// secretFile reloads a secret from its file. If the file is unreadable or empty, as it may be
// during rotation, it keeps the last value and logs once.
type secretFile struct {
	secret Secret
	name   string // the environment variable, for logging
	log    *slog.Logger

	mu struct {
		sync.Mutex
		logged bool
	}
}

func newSecretFile(s Secret, name string, log *slog.Logger) *secretFile {
	return &secretFile{secret: s, name: name, log: log}
}

func (f *secretFile) read() string {
	f.mu.Lock()
	defer f.mu.Unlock()
	if f.secret.path == "" {
		return f.secret.value
	}
	value, err := plain.ReadSecret(f.secret.path)
	if err != nil {
		if !f.mu.logged {
			f.mu.logged = true
			f.log.Warn("cannot reload a secret: using the previous value", "variable", f.name+"_FILE", "error", err)
		}
		return f.secret.value
	}
	f.secret.value, f.mu.logged = value, false
	return value
}
