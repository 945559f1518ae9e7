package pemfile

import (
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/x509"
	"encoding/base64"
	"encoding/pem"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"golang.org/x/text/encoding/unicode"
)

// newPair returns a self-signed certificate and its key, in DER.
func newPair(t *testing.T) (cert, key string) {
	t.Helper()
	private, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	if err != nil {
		t.Fatal(err)
	}

	certDER, err := x509.CreateCertificate(rand.Reader, &x509.Certificate{}, &x509.Certificate{}, &private.PublicKey, private)
	if err != nil {
		t.Fatal(err)
	}
	keyDER, err := x509.MarshalPKCS8PrivateKey(private)
	if err != nil {
		t.Fatal(err)
	}
	return string(certDER), string(keyDER)
}

func armor(label, der string) string {
	return string(pem.EncodeToMemory(&pem.Block{Type: label, Bytes: []byte(der)}))
}

func saved(t *testing.T, setting, content string) File {
	t.Helper()
	path := filepath.Join(t.TempDir(), "file")
	if err := os.WriteFile(path, []byte(content), 0o600); err != nil {
		t.Fatal(err)
	}

	f, err := Read(setting, path)
	if err != nil {
		t.Fatal(err)
	}
	return f
}

func TestFilesAsPeopleSaveThem(t *testing.T) {
	leaf, key := newPair(t)
	issuer, _ := newPair(t)
	chainPEM := armor("CERTIFICATE", leaf) + armor("CERTIFICATE", issuer)
	keyPEM := armor("PRIVATE KEY", key)
	want := x509.NewCertPool()
	want.AppendCertsFromPEM([]byte(chainPEM))

	check := func(name, chain, key string) {
		t.Helper()
		if pool, err := saved(t, "CA", chain).Pool(); err != nil || !pool.Equal(want) {
			t.Errorf("%s: the pool differs: %v", name, err)
		}
		pair, err := KeyPair(saved(t, "CERT", chain), saved(t, "KEY", key))
		if err != nil || !slices.EqualFunc(pair.Certificate, []string{leaf, issuer}, func(a []byte, b string) bool { return string(a) == b }) {
			t.Errorf("%s: the chain has %d certificates: %v", name, len(pair.Certificate), err)
		}
	}

	replace := func(from, to string) func(string) string { return strings.NewReplacer(from, to).Replace }
	utf16 := func(order unicode.Endianness) func(string) string {
		return func(text string) string {
			encoded, _ := unicode.UTF16(order, unicode.UseBOM).NewEncoder().String(text) // ASCII can always be encoded
			return encoded
		}
	}

	for name, save := range map[string]func(string) string{
		"unchanged":           strings.Clone,
		"byte-order marks":    replace("-----BEGIN", "\uFEFF-----BEGIN"),
		"UTF-16":              utf16(unicode.LittleEndian),
		"UTF-16, big-endian":  utf16(unicode.BigEndian),
		"CRLF":                replace("\n", "\r\n"),
		"CR":                  replace("\n", "\r"),
		"indented":            replace("\n", " \n    "),
		"one line":            replace("\n", " "),
		"escaped line breaks": replace("\n", `\n`),
		"no final line break": replace("-----\n-----", "----------"),
		"leading text":        replace("-----BEGIN", "Bag Attributes\n    friendlyName: caf\xe9-1\n# a comment\n-----BEGIN"),
	} {
		check(name, save(chainPEM), save(keyPEM))
	}
	check("DER", leaf+issuer, key)
	check("one file", keyPEM+chainPEM, chainPEM+keyPEM)
}

func TestWrongFileIsNamed(t *testing.T) {
	certDER, keyDER := newPair(t)
	_, otherKey := newPair(t)
	cert := armor("CERTIFICATE", certDER)
	key := armor("PRIVATE KEY", keyDER)
	legacy := strings.Replace(key, "\n", "\nProc-Type: 4,ENCRYPTED\nDEK-Info: AES-128-CBC,00\n\n", 1)
	for _, c := range []struct{ cert, key, setting, want string }{
		{key, cert, "CERT", "swap them"},
		{key, key, "CERT", "type PRIVATE KEY instead"},
		{cert, cert, "KEY", "type CERTIFICATE instead"},
		{armor("CERTIFICATE REQUEST", "x"), key, "CERT", "type CERTIFICATE REQUEST instead"},
		{cert, otherKey, "CERT", "are not a valid key pair"},
		{"\n", key, "CERT", "is empty"},
		{"<html>", key, "CERT", "neither PEM"},
		{strings.Join(strings.Split(armor("CERTIFICATE", cert), ""), "\x00"), key, "CERT", "save a text file as UTF-8"}, // UTF-16 without a mark
		{cert[:len(cert)/2], key, "CERT", "damaged or incomplete"},
		{"# " + cert, key, "CERT", "contains no PEM certificate"},
		{base64.StdEncoding.EncodeToString([]byte(cert)), key, "CERT", "base64 -d"},
		{"\xfe\xed\xfe\xed\x00\x00\x00\x02", key, "CERT", "keytool -importkeystore"},
		{"\x30\x82\x09\x00\x02\x01\x03\x30", key, "CERT", "-nokeys"},
		{cert, "\x30\x82\x09\x00\x02\x01\x03\x30", "KEY", "-nocerts -nodes"},
		{"\x30\x82\x03\x00\x06\x09\x2a\x86\x48\x86\xf7\x0d\x01\x07\x02", key, "CERT", "pkcs7 -inform DER"},
		{armor("PKCS7", "x"), key, "CERT", "pkcs7 -in "},
		{cert, armor("ENCRYPTED PRIVATE KEY", "x"), "KEY", "openssl pkey"},
		{cert, legacy, "KEY", "openssl pkey"},
		{cert, "\x30\x08\x30\x03\x06\x01\x2a\x04\x01\x00", "KEY", "openssl pkey"},
	} {
		_, err := KeyPair(saved(t, "CERT", c.cert), saved(t, "KEY", c.key))
		if err == nil || !strings.HasPrefix(err.Error(), c.setting) || !strings.Contains(err.Error(), c.want) {
			t.Errorf("got %v, want %s and %q", err, c.setting, c.want)
		}
	}
}
