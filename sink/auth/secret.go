package auth

import (
	"log/slog"
	"strings"
	"sync"

	"walrelay/internal/logonce"
	"walrelay/internal/plain"
)

// Secret is a password or token. It is redacted when it is formatted.
type Secret struct{ value, path string }

func (Secret) String() string     { return "(secret)" }
func (s Secret) GoString() string { return s.String() }

// UnmarshalText sets the value.
func (s *Secret) UnmarshalText(text []byte) error {
	s.value = string(text)
	return nil
}

// FromFile records the path from which the value was read.
func (s *Secret) FromFile(path string) { s.path = path }

func (s Secret) LogValue() slog.Value         { return slog.StringValue(s.String()) }
func (s Secret) MarshalText() ([]byte, error) { return []byte(s.String()), nil }

// ContainsAny reports whether the value has any of the characters.
func (s Secret) ContainsAny(chars string) bool { return strings.ContainsAny(s.value, chars) }

// IsSet reports whether there is a value.
func (s Secret) IsSet() bool { return s.value != "" }

// SecretFile reloads a secret from its file. If the file is unreadable or empty, as it may be
// during rotation, it keeps the last value and logs once.
type SecretFile struct {
	name   string // the environment variable, for logging
	log    *slog.Logger
	logged logonce.Messages // since the last successful reload

	mu     sync.Mutex // guards secret
	secret Secret
}

// NewSecretFile takes the name of the environment variable, for the log.
func NewSecretFile(s Secret, name string, log *slog.Logger) *SecretFile {
	return &SecretFile{secret: s, name: name, log: log}
}

// Read returns the current value.
func (f *SecretFile) Read() string {
	f.mu.Lock()
	defer f.mu.Unlock()

	if f.secret.path == "" {
		return f.secret.value
	}

	value, err := plain.ReadSecret(f.secret.path)
	if err != nil {
		f.logged.Warn(f.log, "cannot reload a secret: using the previous value", "variable", f.name+"_FILE", "error", err)
		return f.secret.value
	}

	f.secret.value = value
	f.logged.Reset()
	return value
}
