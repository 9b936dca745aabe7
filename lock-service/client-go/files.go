package palisade

import (
	"bytes"
	"crypto/tls"
	"crypto/x509"
	"encoding/base64"
	"encoding/binary"
	"encoding/pem"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"regexp"
	"strings"
	"sync"
	"sync/atomic"
	"unicode"
	"unicode/utf16"
)

const maxFileBytes = 16 << 20

var errTooLong = errors.New("it is longer than 16 MiB")

// commentedMarker matches a comment line that would otherwise begin a certificate.
var commentedMarker = regexp.MustCompile(`(?m)(^|\r)[ \t]*(#|;|//)[^\r\n]*-----BEGIN[^\r\n]*`)

// readFile is like os.ReadFile, but fails for a file that is too long or has no end, such as /dev/zero.
func readFile(name string) ([]byte, error) {
	file, err := os.Open(name)
	if err != nil {
		return nil, err
	}
	defer file.Close()
	content, err := io.ReadAll(io.LimitReader(file, maxFileBytes+1))
	if len(content) > maxFileBytes {
		return nil, &fs.PathError{Op: "read", Path: name, Err: errTooLong}
	}
	return content, err
}

// readText reads a text file. It also accepts a byte-order mark and UTF-16, which some editors write.
func readText(file string) ([]byte, error) {
	text, err := readFile(file)
	if err != nil {
		return nil, err
	}
	var order binary.ByteOrder = binary.LittleEndian
	switch {
	case bytes.HasPrefix(text, []byte("\xff\xfe")):
	case bytes.HasPrefix(text, []byte("\xfe\xff")):
		order = binary.BigEndian
	default:
		return bytes.TrimPrefix(text, []byte("\xef\xbb\xbf")), nil
	}
	units := make([]uint16, len(text)/2-1)
	for i := range units {
		units[i] = order.Uint16(text[2*i+2:])
	}
	return []byte(string(utf16.Decode(units))), nil
}

// isPadding reports whether a character is ignored before and after a setting. These are spaces, quotes and byte-order
// marks, which `docker --env-file` and editors leave there.
func isPadding(c rune) bool { return unicode.IsSpace(c) || strings.ContainsRune("\"'\ufeff", c) }

func trimPadding(text string) string { return strings.TrimFunc(text, isPadding) }

// newTLS returns a configuration that trusts the certificates in the file ca. If ca is empty, it trusts the CAs of the
// machine. If text is not nil, the certificates come from text, and ca is only used in error messages.
func newTLS(ca string, text []byte) (*tls.Config, error) {
	config := &tls.Config{MinVersion: tls.VersionTLS12, ClientSessionCache: tls.NewLRUClientSessionCache(0)}
	if ca == "" {
		return config, nil
	}
	if text == nil {
		var err error
		if text, err = readFile(ca); err != nil {
			return nil, fmt.Errorf("cannot read CA: %w", err)
		}
	}
	certificates, err := parseCertificates(text)
	if err != nil {
		return nil, fmt.Errorf("CA: %s has no certificates in PEM format, or a corrupt one: %w", ca, err)
	}
	config.RootCAs = x509.NewCertPool()
	for _, certificate := range certificates {
		config.RootCAs.AddCert(certificate)
	}
	return config, nil
}

// readClientCertificate returns the certificate in these files, or none if both names are empty.
func readClientCertificate(certificateFile, keyFile string) ([]tls.Certificate, error) {
	if certificateFile == "" {
		if keyFile != "" {
			return nil, errors.New("the Key needs a Certificate")
		}
		return nil, nil
	}
	text, err := readSecretFile("Certificate", certificateFile)
	if err != nil {
		return nil, err
	}
	certificates, err := parseCertificates(text)
	if err != nil {
		return nil, fmt.Errorf("the Certificate has no certificates in PEM format, or a corrupt one: %w", err)
	}
	var chain []byte
	for _, certificate := range certificates {
		chain = append(chain, pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: certificate.Raw})...)
	}
	if keyFile != "" {
		if text, err = readSecretFile("Key", keyFile); err != nil {
			return nil, err
		}
	}
	for _, label := range []string{"PRIVATE KEY", "EC PRIVATE KEY", "RSA PRIVATE KEY"} {
		if keys, err := decodePEM(text, label); err == nil {
			pair, err := tls.X509KeyPair(chain, pem.EncodeToMemory(&pem.Block{Type: label, Bytes: keys[0]}))
			if err != nil {
				return nil, fmt.Errorf("the Key does not match the Certificate: %w", err)
			}
			return []tls.Certificate{pair}, nil
		}
	}
	return nil, errors.New("no private key: Key, or else Certificate, must have one in PEM format, without a password")
}

// readSecretFile is like readFile, but its error leaves out the name. The user may have given a key as the name.
func readSecretFile(field, name string) ([]byte, error) {
	text, err := readFile(name)
	if why, ok := errors.AsType[*fs.PathError](err); ok {
		return nil, fmt.Errorf("cannot read the file that %s names: %w", field, why.Err)
	}
	return text, err
}

// parseCertificates reads certificates in DER or PEM.
func parseCertificates(text []byte) ([]*x509.Certificate, error) {
	if der, err := x509.ParseCertificate(text); err == nil {
		return []*x509.Certificate{der}, nil
	}
	blocks, err := decodePEM(text, "CERTIFICATE")
	if err != nil {
		return nil, err
	}
	var certificates []*x509.Certificate
	for _, der := range blocks {
		certificate, err := x509.ParseCertificate(der)
		if err != nil {
			return nil, err
		}
		certificates = append(certificates, certificate)
	}
	return certificates, nil
}

// decodePEM returns the blocks with this label, at least one. Unlike pem.Decode, it also accepts PEM whose line breaks
// are missing or written as \n, as in environment variables.
func decodePEM(text []byte, label string) ([][]byte, error) {
	// Keep only ASCII, because comments may be in any encoding, and the whole file may be in UTF-16.
	ascii := strings.Map(func(c rune) rune {
		if c == 0 || c > unicode.MaxASCII {
			return -1
		}
		return c
	}, string(text))
	ascii = strings.NewReplacer(`\r`, "", `\n`, "\n").Replace(ascii)
	// If all line breaks were lost, a comment at the start does not reach to the end.
	if strings.ContainsAny(strings.TrimSpace(ascii), "\r\n") {
		ascii = commentedMarker.ReplaceAllString(ascii, "")
	}
	parts := strings.Split(ascii, "-----BEGIN "+label+"-----")
	if len(parts) == 1 {
		return nil, errors.New("it does not say BEGIN " + label)
	}
	var blocks [][]byte
	for _, part := range parts[1:] {
		encoded, _, _ := strings.Cut(part, "-----END "+label+"-----")
		der, err := base64.StdEncoding.DecodeString(strings.Join(strings.Fields(encoded), ""))
		if err != nil {
			return nil, err
		}
		blocks = append(blocks, der)
	}
	return blocks, nil
}

// bearer is the client's access token. If the access token is in a file, the client reads the file for each request,
// because the file may be replaced at any time.
type bearer struct {
	file  string
	mutex sync.Mutex
	// A pointer, because fmt prints only the address of a string.
	token *string
	// The access token that a node has accepted last, or nil.
	accepted atomic.Pointer[string]
}

func newBearer(token, file string) (*bearer, error) {
	if token != "" && file != "" {
		return nil, errors.New("set Token or TokenFile, not both")
	}
	trimmed := trimPadding(token)
	if file != "" {
		text, err := readText(file)
		if why, ok := errors.AsType[*fs.PathError](err); ok {
			// Leave out the file name, because the user may have given the access token as the name by mistake.
			return nil, fmt.Errorf("cannot read the file with the access token: %w; TokenFile and PALISADE_TOKEN_FILE take its name,"+
				" Token and PALISADE_TOKEN the access token itself", why.Err)
		}
		trimmed = trimPadding(string(text))
	}
	if (token != "" || file != "") && !isToken(trimmed) {
		return nil, errors.New("the access token is empty, or has invalid characters")
	}
	return &bearer{file: file, token: &trimmed}, nil
}

func isToken(text string) bool {
	hasScheme := strings.HasPrefix(strings.ToLower(text), "bearer ")
	return text != "" && !hasScheme && strings.IndexFunc(text, func(c rune) bool { return c < ' ' || c > '~' }) < 0
}

func (b *bearer) current() string {
	if b.file == "" {
		return *b.token
	}
	text, err := readText(b.file)
	b.mutex.Lock()
	defer b.mutex.Unlock()
	// If the file has no valid access token, it is probably being replaced. Keep the previous access token in that
	// case.
	if token := trimPadding(string(text)); err == nil && isToken(token) {
		b.token = &token
	}
	return *b.token
}

func (b *bearer) choose(keepsToken bool) string {
	if accepted := b.accepted.Load(); keepsToken && accepted != nil {
		return *accepted
	}
	return b.current()
}
