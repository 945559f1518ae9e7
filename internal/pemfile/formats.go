package pemfile

import (
	"bytes"
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/asn1"
	"encoding/hex"
	"encoding/pem"
	"regexp"
	"slices"
	"strings"
)

// fromDER returns nil unless content is binary certificates or a binary key.
func fromDER(content []byte) (blocks []pem.Block) {
	if certificates, err := x509.ParseCertificates(content); err == nil {
		for _, c := range certificates {
			blocks = append(blocks, pem.Block{Type: "CERTIFICATE", Bytes: c.Raw})
		}
		return blocks
	}

	_, pkcs8 := x509.ParsePKCS8PrivateKey(content)
	_, pkcs1 := x509.ParsePKCS1PrivateKey(content)
	_, ec := x509.ParseECPrivateKey(content)
	if pkcs8 == nil || pkcs1 == nil || ec == nil {
		return []pem.Block{{Type: "PRIVATE KEY", Bytes: content}} // crypto/tls tries all three
	}

	var encrypted struct { // EncryptedPrivateKeyInfo of RFC 5958
		Algorithm pkix.AlgorithmIdentifier
		Data      []byte
	}
	if _, err := asn1.Unmarshal(content, &encrypted); err == nil {
		return []pem.Block{{Type: encryptedKey}}
	}

	return nil
}

// The first bytes of other formats, in hexadecimal. PKCS #12 is a sequence that starts with version 3,
// and PKCS #7 one that starts with the identifier of signed data.
var (
	javaStore = regexp.MustCompile(`^(feedfeed|cececece)`)
	pkcs12    = regexp.MustCompile(`^30(80|81..|82....|83......)020103`)
	pkcs7     = regexp.MustCompile(`^30(80|81..|82....|83......)06092a864886f70d010702`)
)

// diagnose says what a file holds instead of what was expected, and how to fix that. extract is the
// options with which openssl pkcs12 writes the expected part.
func (f File) diagnose(extract string) string {
	start := hex.EncodeToString(f.content[:min(len(f.content), 16)])
	blocks := f.blocks()
	has := func(label string) bool {
		return slices.ContainsFunc(blocks, func(b pem.Block) bool { return strings.HasSuffix(b.Type, label) })
	}
	switch {
	case len(bytes.TrimSpace(f.content)) == 0:
		return "it is empty"
	case javaStore.MatchString(start):
		return "it is a Java keystore (JKS); convert it with keytool -importkeystore -srckeystore " + f.path +
			" -destkeystore store.p12 -deststoretype PKCS12, and then openssl pkcs12 -in store.p12 " + extract + " -out FILE"
	case pkcs12.MatchString(start):
		return "it is a PKCS #12 keystore; convert it with openssl pkcs12 -in " + f.path + " " + extract + " -out FILE"
	case pkcs7.MatchString(start):
		return "it is a PKCS #7 bundle; convert it with openssl pkcs7 -inform DER -in " + f.path + " -print_certs -out FILE"
	case has("PKCS7"):
		return "it is a PKCS #7 bundle; convert it with openssl pkcs7 -in " + f.path + " -print_certs -out FILE"
	case bytes.HasPrefix(f.content, []byte("LS0tLS1CRUdJTi")): // "-----BEGIN"
		return "it is base64-encoded, as in a Kubernetes Secret; decode it with base64 -d"
	case bytes.Count(f.content, []byte("-----BEGIN ")) > len(blocks):
		return "the text after a -----BEGIN line is damaged or incomplete; copy the file again"
	case len(blocks) > 0:
		return "it has a block of type " + blocks[0].Type + " instead; check the path"
	}
	return "it is neither PEM (-----BEGIN …-----) nor DER; check the path, and save a text file as UTF-8"
}
