package palisade

import (
	"context"
	"errors"
	"fmt"
	"net"
	"net/http"
	"net/url"
	"regexp"
	"strconv"
	"strings"
	"time"
	"unicode"
)

const (
	connectTime = 2 * time.Second
	// A proxy or a load balancer may close an idle connection after as little as 30 s.
	longestIdle = 25 * time.Second
)

// httpClient sends the requests of a Client.
type httpClient struct {
	http.Client
	// Closes the idle connections, unless they belong to the program.
	closeIdle func()
	// It is nil unless the CAs come from a CA file.
	ca *caFile
}

// newHTTPClient returns the HTTP client for config. If storedCA is not nil, it is the text of config.CA.
func newHTTPClient(config Config, storedCA []byte, nodes []*node) (*httpClient, error) {
	client := &httpClient{Client: http.Client{Transport: http.DefaultTransport}, closeIdle: func() {}}
	if own := config.HTTPClient; own != nil {
		// Leave out its Timeout, which would end waits and watches.
		client.Jar = own.Jar
		if own.Transport != nil {
			client.Transport = own.Transport
		}
	} else {
		transport, err := newTransport(config, storedCA, nodes)
		if err != nil {
			return nil, err
		}
		client.Transport, client.closeIdle = transport, transport.CloseIdleConnections
		if config.CA != "" && storedCA == nil {
			if client.ca, err = newCAFile(config.CA, transport); err != nil {
				return nil, err
			}
			client.closeIdle = func() { client.ca.current.Load().CloseIdleConnections() }
		}
	}
	if config.Transport != nil {
		client.Transport = config.Transport(client.Transport)
	}
	// A redirect could send the secret of a lease to another host.
	client.CheckRedirect = func(*http.Request, []*http.Request) error { return http.ErrUseLastResponse }
	return client, nil
}

// checkHTTPClient returns an error if c has both an HTTPClient and a field that only the client's own transport uses.
func (c *Config) checkHTTPClient() error {
	fields := []struct{ name, value string }{
		{"CA", c.CA}, {"Certificate", c.Certificate}, {"Key", c.Key}, {"Proxy", c.Proxy},
	}
	for _, field := range fields {
		if c.HTTPClient != nil && field.value != "" {
			return fmt.Errorf("set HTTPClient or %s, not both: your HTTPClient opens the connections", field.name)
		}
	}
	return nil
}

func limitsConnections(client *http.Client) bool {
	if client == nil {
		return false
	}
	transport, isStandard := client.Transport.(*http.Transport)
	return isStandard && transport.MaxConnsPerHost > 0
}

func newTransport(config Config, storedCA []byte, nodes []*node) (*http.Transport, error) {
	tls, err := newTLS(config.CA, storedCA)
	if err != nil {
		return nil, err
	}
	if tls.Certificates, err = readClientCertificate(config.Certificate, config.Key); err != nil {
		return nil, err
	}
	// There is no limit on connections: requests that wait for a lock would use it up, and block the renewals.
	transport := &http.Transport{
		TLSClientConfig:     tls,
		TLSHandshakeTimeout: connectTime,
		MaxIdleConnsPerHost: 256,
		IdleConnTimeout:     longestIdle,
	}
	var dialed []string
	if config.Proxy != "" {
		proxy, err := parseProxy(config.Proxy)
		if err != nil {
			return nil, err
		}
		transport.Proxy = http.ProxyURL(proxy)
		dialed = append(dialed, proxy.String())
	} else {
		for _, n := range nodes {
			dialed = append(dialed, n.url)
		}
	}
	names := newHostNames(dialed)
	transport.DialContext = func(ctx context.Context, network, address string) (net.Conn, error) {
		ctx, cancel := context.WithTimeout(ctx, connectTime)
		defer cancel()
		conn, err := names.DialContext(ctx, network, address)
		if tcp, isTCP := conn.(*net.TCPConn); isTCP {
			// Closing then resets the connection. Otherwise the kernel would still deliver a request that was given up,
			// perhaps after a newer one. Where the system refuses this, the connection is still useful.
			_ = tcp.SetLinger(0)
		}
		return conn, err
	}
	return transport, nil
}

func parseProxy(text string) (*url.URL, error) {
	// The error quotes nothing, because any part of a malformed URL may be the password.
	invalid := errors.New("invalid Proxy: expected http://HOST:PORT or http://USER:PASSWORD@HOST:PORT")
	proxy, err := url.Parse(trimPadding(text))
	if err != nil || proxy.Scheme != "http" || proxy.Hostname() == "" ||
		strings.Trim(proxy.Path, "/")+proxy.RawQuery+proxy.Fragment != "" {
		return nil, invalid
	}
	if port, err := strconv.ParseUint(proxy.Port(), 10, 16); err != nil || port == 0 {
		return nil, invalid
	}
	return proxy, nil
}

// parsePathPrefix returns the prefix with a slash before it, and none after it.
func parsePathPrefix(text string) (string, error) {
	if text == "" || text == "/" {
		return "", nil
	}
	prefix := ""
	for _, segment := range strings.Split(strings.TrimSuffix(strings.TrimPrefix(text, "/"), "/"), "/") {
		decoded, err := url.PathUnescape(segment)
		isName := decoded != "" && decoded != "." && decoded != ".."
		if err != nil || !isName || strings.IndexFunc(segment, endsPath) >= 0 {
			return "", errors.New(`invalid PathPrefix: expected a path such as /locks, without "?", "#", spaces, ` +
				`control characters, a stray "%", or segments that are empty, "." or ".."`)
		}
		prefix += "/" + segment
	}
	return prefix, nil
}

func endsPath(c rune) bool { return c == '?' || c == '#' || unicode.IsSpace(c) || unicode.IsControl(c) }

var (
	headerName  = regexp.MustCompile("^[-!#$%&'*+.^_`|~0-9A-Za-z]+$")
	headerValue = regexp.MustCompile("^[\t -~]*$")
)

// parseHeaders checks the program's headers, and returns the headers that every request has.
func parseHeaders(given http.Header, hasToken bool) (http.Header, error) {
	headers := make(http.Header)
	for name, values := range given {
		if !headerName.MatchString(name) {
			// Do not quote the name. It may be a whole header line, with a secret.
			return nil, errors.New("invalid Headers: a name is empty, or has a character such as a colon or a space")
		}
		name = http.CanonicalHeaderKey(name)
		switch name {
		case "Host", "Content-Length", "Content-Type", "Transfer-Encoding", "Connection", "Accept-Encoding",
			"Palisade-Timeout-Ms", nonceHeader:
			return nil, fmt.Errorf("invalid Headers: the client sets %s itself", name)
		case "Authorization":
			if hasToken {
				return nil, errors.New("invalid Headers: the client needs Authorization for the access token")
			}
		}
		for _, value := range values {
			if !headerValue.MatchString(value) {
				return nil, fmt.Errorf("invalid Headers: the value of %s must be printable ASCII", name)
			}
			headers.Add(name, value)
		}
	}
	if headers.Get("User-Agent") == "" {
		headers.Set("User-Agent", "palisade-go/0.8.0")
	}
	return headers, nil
}
