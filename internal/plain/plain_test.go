package plain

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"testing"
)

func TestReadFileLimit(t *testing.T) {
	path := filepath.Join(t.TempDir(), "file")
	if err := os.WriteFile(path, nil, 0o600); err != nil {
		t.Fatal(err)
	}

	for size, want := range map[int64]error{maxFileSize: nil, maxFileSize + 1: ErrTooLarge} {
		if err := os.Truncate(path, size); err != nil {
			t.Fatal(err)
		}
		content, err := ReadFile(path)
		if !errors.Is(err, want) || (err == nil && int64(len(content)) != size) {
			t.Errorf("a file of %d bytes: read %d with error %v, want %v", size, len(content), err, want)
		}
	}

	if _, err := ReadFile("/dev/zero"); !errors.Is(err, ErrTooLarge) {
		t.Errorf("a file without an end: %v", err)
	}
}

func TestReadSecretFromPipe(t *testing.T) {
	r, w, err := os.Pipe()
	if err != nil {
		t.Fatal(err)
	}
	defer r.Close()

	fmt.Fprintln(w, "secret")
	w.Close()

	if secret, err := ReadSecret(fmt.Sprintf("/dev/fd/%d", r.Fd())); secret != "secret" || err != nil {
		t.Errorf("got %q, %v", secret, err)
	}
}
