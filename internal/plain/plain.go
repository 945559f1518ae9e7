// Package plain normalizes the text of settings and of the files they refer to. It handles encodings,
// byte-order marks, whitespace and quotes.
package plain

import (
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"strings"
	"unicode"

	utf "golang.org/x/text/encoding/unicode"
	"golang.org/x/text/transform"
)

const byteOrderMark = "\uFEFF"

// Text strips a byte-order mark and, if the mark indicates UTF-16, converts content to UTF-8. Other
// content is unchanged.
func Text(content []byte) []byte {
	text, _, err := transform.Bytes(utf.BOMOverride(transform.Nop), content)
	if err != nil {
		return content
	}
	return text
}

// Value strips surrounding whitespace, a byte-order mark, and the enclosing quotes that some
// loaders of .env files leave in place. It is the inverse of Quote.
func Value(s string) string {
	s = strings.TrimFunc(s, func(r rune) bool { return unicode.IsSpace(r) || string(r) == byteOrderMark })
	if strings.Contains(s, quotedApostrophe) {
		if inner := strings.ReplaceAll(s[1:len(s)-1], quotedApostrophe, "'"); Quote(inner) == s {
			return inner
		}
	}
	if len(s) < 2 || s[0] != s[len(s)-1] || s[0] != '"' && s[0] != '\'' || strings.Count(s, s[:1]) != 2 {
		return s
	}
	return Value(s[1 : len(s)-1])
}

// quotedApostrophe is an apostrophe inside single quotes, in a form that shells and systemd share.
const quotedApostrophe = `'"'"'`

// Quote returns s as the right-hand side of a line in an environment file. A shell or systemd
// removes the quotes. Docker's --env-file keeps them, and Value removes them instead.
func Quote(s string) string {
	special := func(r rune) bool {
		return !unicode.IsLetter(r) && !unicode.IsDigit(r) && !strings.ContainsRune("_-.,:/@+={}", r)
	}
	if !strings.ContainsFunc(s, special) {
		return s
	}
	return singleQuoted(s, quotedApostrophe)
}

// QuoteWord quotes a word for a POSIX shell, if necessary. Unlike Quote, it also quotes braces and non-ASCII letters.
func QuoteWord(word string) string {
	const safe = "abcdefghijklmnopqrstuvwxyzABCDEFGHIJKLMNOPQRSTUVWXYZ0123456789-_.,:/@+="
	if strings.Trim(word, safe) == "" {
		return word
	}
	return singleQuoted(word, `'\''`)
}

func singleQuoted(s, apostrophe string) string {
	return "'" + strings.ReplaceAll(s, "'", apostrophe) + "'"
}

// Password strips a byte-order mark and trailing line endings. It keeps spaces and quotes, which
// may be part of the password.
func Password(s string) string {
	return strings.TrimRight(strings.TrimPrefix(s, byteOrderMark), "\r\n")
}

// maxFileSize limits a file that a setting refers to. A bundle of all public CAs has about 220 kB.
const maxFileSize = 16 << 20

// ErrTooLarge is the error for a file above maxFileSize.
var ErrTooLarge = fmt.Errorf("the file is larger than the limit of %d MiB: check the path", maxFileSize>>20)

// TooLarge reports whether path is a regular file above maxFileSize. It does not open the file.
func TooLarge(path string) bool {
	info, err := os.Stat(path)
	return err == nil && info.Mode().IsRegular() && info.Size() > maxFileSize
}

// ReadFile reads a text file that a setting refers to. Errors omit the path, because a user may
// have put the secret itself into the setting.
func ReadFile(path string) ([]byte, error) {
	if TooLarge(path) {
		return nil, ErrTooLarge
	}

	content, err := readAtMost(path, maxFileSize+1) // a pipe or device has no size
	if failed, ok := errors.AsType[*fs.PathError](err); ok {
		err = failed.Err
	}
	if err != nil {
		return nil, fmt.Errorf("the file cannot be read: %w", err)
	}
	if len(content) > maxFileSize {
		return nil, ErrTooLarge
	}

	return Text(content), nil
}

func readAtMost(path string, n int64) ([]byte, error) {
	f, err := os.Open(path)
	if err != nil {
		return nil, err
	}
	defer f.Close()

	return io.ReadAll(io.LimitReader(f, n))
}

// ReadSecret reads a file that contains only a secret.
func ReadSecret(path string) (string, error) {
	content, err := ReadFile(path)
	if err != nil {
		return "", err
	}

	secret := Password(string(content))
	if secret == "" {
		return "", errors.New("the file is empty")
	}
	return secret, nil
}
