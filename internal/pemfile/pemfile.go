// Package pemfile reads certificates and private keys from files. It accepts DER, and PEM in any layout, encoded in
// UTF-8 or in UTF-16 with a byte-order mark. For any other file, its errors name the setting, the format and the fix.
package pemfile

import (
	"bytes"
	"crypto/tls"
	"crypto/x509"
	"encoding/base64"
	"encoding/pem"
	"fmt"
	"regexp"
	"slices"
	"strings"

	"walrelay/internal/plain"
)

// A File is the content of the file that a setting names.
type File struct {
	setting, path string
	content       []byte
}

// Read reads a file. Its error omits the path, which could be a misplaced key.
func Read(setting, path string) (File, error) {
	content, err := plain.ReadFile(path)
	if err != nil {
		return File{}, fmt.Errorf("%s: %w", setting, err)
	}
	return File{setting: setting, path: path, content: content}, nil
}

// Equal reports whether two files have the same content.
func (f File) Equal(other File) bool { return bytes.Equal(f.content, other.content) }

// Pool returns the file's certificates. Like crypto/x509, it skips those that it cannot parse.
func (f File) Pool() (*x509.CertPool, error) {
	certificates, err := f.certificates()
	if err != nil {
		return nil, err
	}

	pool := x509.NewCertPool()
	if !pool.AppendCertsFromPEM(certificates) {
		return nil, f.errorf("has a certificate that cannot be parsed: copy the file again")
	}
	return pool, nil
}

// KeyPair returns a certificate chain with its private key. One file may hold both.
func KeyPair(cert, key File) (tls.Certificate, error) {
	private, keyErr := key.key()
	chain, certErr := cert.certificates()
	if keyErr != nil && certErr != nil {
		if _, err := key.certificates(); err == nil && slices.ContainsFunc(cert.blocks(), isKey) {
			return tls.Certificate{}, fmt.Errorf("%s names the private key and %s the certificate: swap them", cert.setting, key.setting)
		}
	}
	if keyErr != nil {
		return tls.Certificate{}, keyErr
	}
	if certErr != nil {
		return tls.Certificate{}, certErr
	}

	pair, err := tls.X509KeyPair(chain, private)
	if err != nil {
		return pair, fmt.Errorf("%s %s and %s %s are not a valid key pair (%w): the key must belong to the file's first certificate",
			cert.setting, cert.path, key.setting, key.path, err)
	}

	return pair, nil
}

// certificates returns the file's certificates as standard PEM.
func (f File) certificates() ([]byte, error) {
	var all []byte
	for _, block := range f.blocks() {
		if block.Type == "CERTIFICATE" {
			all = append(all, pem.EncodeToMemory(&block)...)
		}
	}

	if all == nil {
		return nil, f.errorf("contains no PEM certificate: %s", f.diagnose("-nokeys"))
	}
	return all, nil
}

// key returns the file's first private key as standard PEM.
func (f File) key() ([]byte, error) {
	blocks := f.blocks()
	switch i := slices.IndexFunc(blocks, isKey); {
	case i < 0:
		return nil, f.errorf("contains no PEM private key: %s", f.diagnose("-nocerts -nodes"))
	case blocks[i].Type == encryptedKey:
		return nil, f.errorf("has an encrypted key: decrypt it with openssl pkey -in %s -out FILE", f.path)
	default:
		return pem.EncodeToMemory(&blocks[i]), nil
	}
}

func (f File) errorf(format string, args ...any) error {
	return fmt.Errorf("%s: %s %s", f.setting, f.path, fmt.Sprintf(format, args...))
}

const encryptedKey = "ENCRYPTED PRIVATE KEY"

func isKey(block pem.Block) bool { return strings.HasSuffix(block.Type, "PRIVATE KEY") }

var (
	// armored matches a PEM block whatever its line breaks. Only a legacy header has single dashes.
	armored = regexp.MustCompile(`-----BEGIN ([A-Z0-9 ]+)-----((?:[^-]|-[^-])*)-----END [A-Z0-9 ]+-----`)
	comment = regexp.MustCompile(`(?m)^[ \t]*#[^\r\n]*`)
	// spacing includes the escaped line breaks of a value that was copied from JSON.
	spacing = regexp.MustCompile(`[\s\x{A0}]|\\[rn]`)
)

// blocks returns the intact PEM blocks of the file, or the equivalent of its DER content.
func (f File) blocks() []pem.Block {
	if blocks := fromDER(f.content); blocks != nil {
		return blocks
	}

	text := comment.ReplaceAllString(string(f.content), "")
	var blocks []pem.Block
	for _, match := range armored.FindAllStringSubmatch(text, -1) {
		der, err := base64.StdEncoding.DecodeString(spacing.ReplaceAllString(match[2], ""))
		switch {
		case strings.Contains(match[2], "DEK-Info:"): // OpenSSL's legacy encryption
			blocks = append(blocks, pem.Block{Type: encryptedKey})
		case err == nil:
			blocks = append(blocks, pem.Block{Type: match[1], Bytes: der})
		}
	}

	return blocks
}
