package palisade

import (
	"bytes"
	"crypto/tls"
	"crypto/x509"
	"encoding/pem"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"regexp"
	"strings"
	"sync"
	"sync/atomic"
	"unicode"
	"unicode/utf8"
)

const (
	byteOrderMark     = "\ufeff"
	certificateMarker = "-----BEGIN CERTIFICATE-----"
)

var errNotUTF8 = errors.New("is not UTF-8; it may be UTF-16, with or without a byte-order mark")

// readText reads a file in UTF-8, and drops its byte-order mark.
func readText(file string) ([]byte, error) {
	text, err := os.ReadFile(file)
	if err != nil {
		return nil, err
	}
	// UTF-16 without a byte-order mark is valid UTF-8, but has zero bytes.
	if !utf8.Valid(text) || bytes.ContainsRune(text, 0) {
		return nil, errNotUTF8
	}
	return bytes.TrimPrefix(text, []byte(byteOrderMark)), nil
}

// isPadding reports whether a character is ignored around a setting: white space, or a byte-order mark.
func isPadding(c rune) bool { return unicode.IsSpace(c) || c == '\ufeff' }

func trimPadding(text string) string { return strings.TrimFunc(text, isPadding) }

// isQuoted reports whether text begins or ends with a quote, such as `docker --env-file` leaves in a variable.
func isQuoted(text string) bool { return strings.Trim(text, `"'`) != text }

// newTLS returns a configuration that trusts the certificates in the file ca. If ca is empty, it trusts the CAs of the
// machine. If text is not nil, the certificates come from text, and ca is only used in error messages.
func newTLS(ca string, text []byte) (*tls.Config, error) {
	config := &tls.Config{MinVersion: tls.VersionTLS12, ClientSessionCache: tls.NewLRUClientSessionCache(0)}
	if ca == "" {
		return config, nil
	}
	if text == nil {
		var err error
		if text, err = os.ReadFile(ca); err != nil {
			return nil, fmt.Errorf("cannot read CA: %w", err)
		}
	}
	certificates, err := parseCertificates(text)
	if err != nil {
		return nil, fmt.Errorf("CA: %s %w", ca, err)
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
		return nil, fmt.Errorf("the Certificate %w", err)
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
	pair, err := tls.X509KeyPair(chain, bytes.TrimPrefix(text, []byte(byteOrderMark)))
	if err != nil {
		return nil, fmt.Errorf("no private key for the Certificate: Key, or else Certificate, must have it as PEM in UTF-8,"+
			" without a password, indentation or quotes: %w", err)
	}
	return []tls.Certificate{pair}, nil
}

// readSecretFile is like os.ReadFile, but its error leaves out the name. The user may have given a key as the name.
func readSecretFile(field, name string) ([]byte, error) {
	text, err := os.ReadFile(name)
	if why, ok := errors.AsType[*fs.PathError](err); ok {
		return nil, fmt.Errorf("cannot read the file that %s names: %w", field, why.Err)
	}
	return text, err
}

// parseCertificates reads one or more certificates in PEM. Its errors continue a sentence that names the file.
func parseCertificates(text []byte) ([]*x509.Certificate, error) {
	parts, err := splitCertificates(string(text))
	if err != nil {
		return nil, err
	}
	var certificates []*x509.Certificate
	for _, part := range parts {
		block, _ := pem.Decode(part)
		if block == nil || block.Type != "CERTIFICATE" {
			return nil, errors.New("has a PEM certificate that is corrupt or truncated")
		}
		certificate, err := x509.ParseCertificate(block.Bytes)
		if err != nil {
			return nil, fmt.Errorf("has a corrupt PEM certificate: %w", err)
		}
		certificates = append(certificates, certificate)
	}
	return certificates, nil
}

// splitCertificates splits PEM text before each certificate, because pem.Decode silently skips one that it does not
// recognize. tests/support/inputs/README.md has the rules, which are the same in all languages.
func splitCertificates(text string) ([][]byte, error) {
	if strings.ContainsRune(text, 0) {
		return nil, errors.New("has a zero byte, as UTF-16 and DER do; save it as PEM in UTF-8")
	}
	var parts [][]byte
	for index, lines := range strings.Split(strings.TrimPrefix(text, byteOrderMark), "\n") {
		for line := range strings.SplitSeq(lines, "\r") {
			line = strings.TrimRightFunc(line, unicode.IsSpace)
			switch {
			case line == certificateMarker:
				parts = append(parts, []byte(line))
			case resemblesMarker(line):
				return nil, fmt.Errorf("is not valid PEM at line %d: %s must stand alone on its line,"+
					" without indentation, quotes or a byte-order mark", index+1, certificateMarker)
			case line != "" && len(parts) > 0:
				parts[len(parts)-1] = append(parts[len(parts)-1], "\n"+line...)
			}
		}
	}
	if len(parts) == 0 {
		return nil, errors.New("has no PEM certificate")
	}
	ends := strings.Count(text, "END CERTIFICATE-") + strings.Count(text, "END CERTIFICATE -")
	if ends > strings.Count(text, "BEGIN CERTIFICATE-") {
		return nil, errors.New("has a PEM certificate without an intact BEGIN line")
	}
	return parts, nil
}

// Word processors turn hyphens into dashes.
var markerPattern = regexp.MustCompile(`BEGIN .*CERTIFICATE[-\x{2013}\x{2014}]`)

// resemblesMarker reports whether a line is meant to begin a certificate, and not a certificate request or a comment.
func resemblesMarker(line string) bool {
	line = strings.TrimSpace(line)
	isComment := strings.HasPrefix(line, "#") || strings.HasPrefix(line, ";") || strings.HasPrefix(line, "//")
	return !isComment && markerPattern.MatchString(line)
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
	if token == "" && file == "" {
		return &bearer{token: &token}, nil
	}
	if file != "" {
		text, err := readText(file)
		if why, ok := errors.AsType[*fs.PathError](err); ok {
			// Leave out the file name, because the user may have given the access token as the name by mistake.
			return nil, fmt.Errorf("cannot read the file with the access token: %w; TokenFile and PALISADE_TOKEN_FILE take its name,"+
				" Token and PALISADE_TOKEN the access token itself", why.Err)
		}
		if err != nil {
			return nil, fmt.Errorf("the file with the access token %w", err)
		}
		token = string(text)
	}
	token, err := parseToken(token)
	if err != nil {
		return nil, err
	}
	return &bearer{file: file, token: &token}, nil
}

func parseToken(text string) (string, error) {
	token := trimPadding(text)
	if isQuoted(token) {
		return "", errors.New("write the access token without quotes")
	}
	hasScheme := strings.HasPrefix(strings.ToLower(token), "bearer ")
	if token == "" || hasScheme || strings.ContainsFunc(token, func(c rune) bool { return c < ' ' || c > '~' }) {
		return "", errors.New("the access token is empty, or has invalid characters")
	}
	return token, nil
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
	if token, invalid := parseToken(string(text)); err == nil && invalid == nil {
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
