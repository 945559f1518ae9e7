package sink

import (
	"log/slog"

	"walrelay/sink/auth"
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

func (s Secret) auth() auth.Secret { return auth.NewSecret(s.value, s.path) }
