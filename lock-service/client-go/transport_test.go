package palisade_test

import (
	"bufio"
	"bytes"
	"compress/gzip"
	"context"
	"crypto/tls"
	"encoding/base64"
	"errors"
	"fmt"
	"io"
	"log"
	"net"
	"net/http"
	"net/http/httptest"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	palisade "example.invalid/palisade/lock-service/client-go"
)

const viewJSON = `{"lock":"a","holders":[],"position":"1.0"}`

func answerView(w http.ResponseWriter, _ *http.Request) { fmt.Fprint(w, viewJSON) }

func startServer(t *testing.T, handler http.HandlerFunc) string {
	server := httptest.NewServer(handler)
	t.Cleanup(server.Close)
	return server.URL
}

func readHolders(t *testing.T, endpoint string, config palisade.Config) error {
	if config.Endpoints = []string{endpoint}; config.Timeout == 0 {
		config.Timeout = patience
	}
	_, err := newClient(t, config).Holders(background, "a")
	return err
}

// expectError repeats the call until it fails with this text. On a busy machine, it can time out first.
func expectError(t *testing.T, text, endpoint string, config palisade.Config) {
	t.Helper()
	eventually(t, "the error says "+text, func() bool {
		config.Timeout = 2*config.Timeout + 300*time.Millisecond
		err := readHolders(t, endpoint, config)
		if err == nil || strings.Contains(err.Error(), "secret") {
			t.Fatal(err)
		}
		t.Log(err)
		return strings.Contains(err.Error(), text)
	})
}

// certificateFiles makes a self-signed certificate for 127.0.0.1.
func certificateFiles(t *testing.T) (certificate, key string) {
	folder := t.TempDir()
	certificate, key = filepath.Join(folder, "a.crt"), filepath.Join(folder, "a.key")
	output, err := exec.Command("openssl", "req", "-x509", "-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:prime256v1",
		"-nodes", "-subj", "/CN=a", "-addext", "subjectAltName=IP:127.0.0.1", "-out", certificate, "-keyout", key,
	).CombinedOutput()
	if err != nil {
		t.Fatal(string(output), err)
	}
	return certificate, key
}

// serveTLS starts a node with https, and returns its address and its CA.
func serveTLS(t *testing.T, clients tls.ClientAuthType) (url, ca string) {
	ca, key := certificateFiles(t)
	pair, err := tls.LoadX509KeyPair(ca, key)
	if err != nil {
		t.Fatal(err)
	}
	server := httptest.NewUnstartedServer(http.HandlerFunc(answerView))
	server.TLS = &tls.Config{Certificates: []tls.Certificate{pair}, ClientAuth: clients}
	server.Config.ErrorLog = log.New(io.Discard, "", 0)
	server.StartTLS()
	t.Cleanup(server.Close)
	return server.URL, ca
}

func TestHoldersReadsEveryLegalResponse(t *testing.T) {
	var zipped bytes.Buffer
	zip := gzip.NewWriter(&zipped)
	fmt.Fprint(zip, viewJSON)
	zip.Close()
	const ok = "HTTP/1.1 200 OK\r\nConnection: close\r\n"
	for _, response := range []string{
		"HTTP/1.1 100 Continue\r\n\r\nHTTP/1.1 103 Early Hints\r\nLink: </a>\r\n\r\n" + ok + "\r\n" + viewJSON,
		fmt.Sprintf("%sContent-Length:\t %d \r\n\r\n%s", ok, len(viewJSON), viewJSON),
		fmt.Sprintf("%sTransfer-Encoding:Chunked\r\n\r\n%x;a=b\r\n%s\r\n0\r\nA: b\r\n\r\n",
			ok, len(viewJSON), viewJSON),
		ok + "Content-Encoding: gzip\r\n\r\n" + zipped.String(),
	} {
		response := response
		url := startServer(t, func(w http.ResponseWriter, _ *http.Request) {
			connection, _, _ := w.(http.Hijacker).Hijack()
			defer connection.Close()
			fmt.Fprint(connection, response)
		})
		if err := readHolders(t, url, palisade.Config{}); err != nil {
			t.Errorf("%q: %v", response, err)
		}
	}
}

func TestHoldersFollowsNoRedirect(t *testing.T) {
	target := startServer(t, answerView)
	url := startServer(t, func(w http.ResponseWriter, r *http.Request) {
		http.Redirect(w, r, target, http.StatusTemporaryRedirect)
	})
	for _, own := range []*http.Client{nil, {}} {
		expectError(t, "HTTP status 307", url, palisade.Config{HTTPClient: own})
	}
}

func TestLockCancelsARequestThatNetHTTPHasSentBeforeADialError(t *testing.T) {
	// With an Idempotency-Key, net/http repeats a POST that fails on an old connection.
	var isDown atomic.Bool
	s := nodes(t, 1, func(got received) (int, string) {
		if got.path == "/v1/acquire" {
			isDown.Store(true)
			return 0, ""
		}
		return http.StatusOK, with(leaseJSON, `"lock":"a","holders":[],"position":"1.0"`)
	})
	ctx, cancel := context.WithCancel(background)
	defer cancel()
	own := &http.Transport{DialContext: func(ctx context.Context, network, address string) (net.Conn, error) {
		if isDown.CompareAndSwap(true, false) {
			return nil, &net.OpError{Op: "dial", Err: errors.New("refused")}
		}
		return (&net.Dialer{}).DialContext(ctx, network, address)
	}}
	c := newClient(t, palisade.Config{
		Endpoints: s.urls, Timeout: patience, Headers: http.Header{"Idempotency-Key": {"1"}},
		HTTPClient: &http.Client{Transport: transport(func(r *http.Request) (*http.Response, error) {
			if r.URL.Path == "/v1/acquire" {
				defer cancel()
			}
			return own.RoundTrip(r)
		})},
	})
	if _, err := c.Holders(background, "a"); err != nil {
		t.Fatal(err)
	}
	if _, err := c.Lock(ctx, "a"); err == nil {
		t.Fatal("it got the lock")
	}
	eventually(t, "it is cancelled", func() bool { return len(s.to("/v1/cancel")) > 0 })
}

func TestHeadersAndPathPrefixAreInEveryRequest(t *testing.T) {
	for _, prefix := range []string{"/locks", "locks", "/locks/"} {
		prefix := prefix
		t.Run(prefix, func(t *testing.T) {
			t.Parallel()
			s := nodes(t, 1, nil)
			var closed atomic.Int64
			s.serve = func(got received) (int, string) {
				switch got.path {
				case "/locks/healthz":
					return http.StatusNoContent, ""
				case "/locks/v1/acquire":
					return http.StatusConflict, takenJSON
				case "/locks/v1/events":
					return http.StatusOK, "data: {}\n\n"
				}
				got.path = strings.TrimPrefix(got.path, "/locks")
				return http.StatusOK, complete(got, leaseJSON)
			}
			s.observe = func(r *http.Request) {
				if r.Header.Get("X-Team") != "billing" || r.Header.Get("Authorization") != "Basic a" {
					t.Error(r.URL, r.Header)
				}
				// Only a wait has so much time.
				if r.URL.Path == "/locks/v1/acquire" && len(r.Header.Get("Palisade-Timeout-Ms")) > 4 {
					<-r.Context().Done()
					closed.Add(1)
				}
			}
			headers := http.Header{"x-team": {"billing"}, "Authorization": {"Basic a"}}
			c := newClient(t, palisade.Config{
				Endpoints: s.urls, Headers: headers, PathPrefix: prefix, Timeout: patience,
			})
			ctx, cancel := context.WithCancel(background)
			defer cancel()
			go func() { _, _ = c.Lock(ctx, "a", palisade.TTL(time.Hour)) }()
			go c.Watch(ctx, palisade.Events{Lock: "a"})(func(palisade.Event, error) bool { return false })
			eventually(t, "it checks and watches", func() bool {
				return len(s.to("/locks/healthz")) > 1 && len(s.to("/locks/v1/events")) > 0
			})
			cancel()
			eventually(t, "the cancelled wait closes its connection", func() bool { return closed.Load() > 0 })
		})
	}
}

// startProxy starts a proxy for the user "user" with the password "secret@". It counts what it passes on.
func startProxy(t *testing.T, allowsConnect bool) (address string, passed *atomic.Int64) {
	passed = new(atomic.Int64)
	url := startServer(t, func(w http.ResponseWriter, r *http.Request) {
		switch {
		case r.Header.Get("Proxy-Authorization") != "Basic "+base64.StdEncoding.EncodeToString([]byte("user:secret@")):
			w.WriteHeader(http.StatusProxyAuthRequired)
		case r.Method != http.MethodConnect && r.URL.IsAbs():
			if passed.Add(1); !r.Close {
				t.Error("the client wants to use the connection again")
			}
			answerView(w, r)
		case !allowsConnect:
			w.WriteHeader(http.StatusForbidden)
		default:
			passed.Add(1)
			node, err := net.Dial("tcp", r.Host)
			if err != nil {
				t.Error(err)
				return
			}
			defer node.Close()
			client, _, _ := w.(http.Hijacker).Hijack()
			defer client.Close()
			fmt.Fprint(client, "HTTP/1.1 200 OK\r\n\r\n")
			go func() { _, _ = io.Copy(client, node) }()
			_, _ = io.Copy(node, client)
		}
	})
	return strings.TrimPrefix(url, "http://"), passed
}

func TestProxyCarriesHTTPAndHTTPSAndExplainsItsRefusals(t *testing.T) {
	secure, ca := serveTLS(t, tls.NoClientCert)
	for _, url := range []string{startServer(t, http.NotFound), secure} {
		proxy, passed := startProxy(t, true)
		err := readHolders(t, url, palisade.Config{CA: ca, Proxy: "http://user:secret%40@" + proxy})
		if err != nil || passed.Load() == 0 {
			t.Error(url, err)
		}
		expectError(t, "another user or password", url, palisade.Config{CA: ca, Proxy: "http://user:secret@" + proxy})
	}
	proxy, _ := startProxy(t, false)
	expectError(t, "refused CONNECT: Forbidden", secure, palisade.Config{Proxy: "http://user:secret%40@" + proxy})
}

func TestAnAbandonedRequestResetsItsConnectionUnderTLSAndAtAProxy(t *testing.T) {
	ca, key := certificateFiles(t)
	pair, err := tls.LoadX509KeyPair(ca, key)
	if err != nil {
		t.Fatal(err)
	}
	for _, way := range []string{"https", "http by proxy", "https by proxy"} {
		listener, err := net.Listen("tcp", "127.0.0.1:0")
		if err != nil {
			t.Fatal(err)
		}
		defer listener.Close()
		scheme, _, hasProxy := strings.Cut(way, " ")
		config := palisade.Config{Endpoints: []string{scheme + "://" + listener.Addr().String()}, CA: ca, Timeout: patience}
		if hasProxy {
			config.Proxy = "http://" + listener.Addr().String()
		}
		ctx, cancel := context.WithCancel(background)
		c := newClient(t, config)
		go func() { _, _ = c.Holders(ctx, "a") }()
		var raw net.Conn
		eventually(t, "a request arrives", func() bool {
			if raw, err = listener.Accept(); err != nil {
				t.Fatal(err)
			}
			connection := raw
			if way == "https by proxy" {
				_, _ = http.ReadRequest(bufio.NewReader(raw))
				fmt.Fprint(raw, "HTTP/1.1 200 OK\r\n\r\n")
			}
			if scheme == "https" {
				connection = tls.Server(raw, &tls.Config{Certificates: []tls.Certificate{pair}})
			}
			_, err := http.ReadRequest(bufio.NewReader(connection))
			return err == nil
		})
		cancel()
		if _, err := io.ReadAll(raw); !errors.Is(err, syscall.ECONNRESET) {
			t.Error(way, err)
		}
		raw.Close()
	}
}

func TestCertificateIsShownToAGateway(t *testing.T) {
	url, ca := serveTLS(t, tls.RequireAnyClientCert)
	certificate, key := certificateFiles(t)
	both := filepath.Join(t.TempDir(), "both.pem")
	text, err := exec.Command("cat", key, certificate).Output()
	if err == nil {
		err = os.WriteFile(both, append([]byte("\ufeff"), bytes.ReplaceAll(text, []byte("\n"), []byte(`\n`))...), 0o600)
	}
	if err != nil {
		t.Fatal(err)
	}
	for _, config := range []palisade.Config{{Certificate: certificate, Key: key}, {Certificate: both}} {
		config.CA = ca
		if err := readHolders(t, url, config); err != nil {
			t.Error(err)
		}
	}
	expectError(t, "Config.Certificate", url, palisade.Config{CA: ca})
}

// closable is a transport that notes whether somebody closes its connections.
type closable struct {
	transport
	isClosed atomic.Bool
}

func (c *closable) CloseIdleConnections() { c.isClosed.Store(true) }

func TestHTTPClientIsUsedWithoutItsTimeoutAndStaysOpen(t *testing.T) {
	own := &closable{transport: func(r *http.Request) (*http.Response, error) {
		if r.Context().Err() != nil {
			return nil, context.DeadlineExceeded
		}
		response := httptest.NewRecorder()
		answerView(response, r)
		return response.Result(), nil
	}}
	url := startServer(t, http.NotFound)
	c := newClient(t, palisade.Config{Endpoints: []string{url}, HTTPClient: &http.Client{Transport: own, Timeout: 1}})
	_, err := c.Holders(background, "a")
	if c.Close(); err != nil || own.isClosed.Load() {
		t.Error(err, own.isClosed.Load())
	}
}

func TestNewWarnsOfAnHTTPClientThatLimitsConnections(t *testing.T) {
	logged := ""
	newClient(t, palisade.Config{
		Endpoints: []string{"127.0.0.1"}, Log: func(line ...any) { logged = fmt.Sprint(line...) },
		HTTPClient: &http.Client{Transport: &http.Transport{MaxConnsPerHost: 4}},
	})
	if !strings.Contains(logged, "MaxConnsPerHost") {
		t.Error(logged)
	}
}

func TestLockNeedsNoRetryBudgetAfterAnOldConnectionFails(t *testing.T) {
	// Each connection serves one request, and breaks at the next.
	var used sync.Map
	s := nodes(t, 1, func(received) (int, string) { return http.StatusOK, grantJSON })
	s.observe = func(r *http.Request) {
		if _, isOld := used.LoadOrStore(r.RemoteAddr, true); isOld {
			panic(http.ErrAbortHandler)
		}
	}
	c := patientClient(t, s)
	c.SpendRetryBudget()
	for round := 0; round < 3; round++ {
		unlock(t, take(t, c, "a"))
	}
}

func TestLockNeedsNoRetryBudgetAfterALoadBalancerHasCutItsWait(t *testing.T) {
	var isCut atomic.Bool
	c := patientClient(t, nodes(t, 1, func(got received) (int, string) {
		if got.path == "/v1/acquire" && got.body["wait_ms"] == 0.0 {
			return http.StatusConflict, takenJSON
		} else if got.path == "/v1/acquire" && !isCut.Swap(true) {
			return http.StatusBadGateway, "<html>"
		}
		return http.StatusOK, grantJSON
	}))
	c.SpendRetryBudget()
	unlock(t, take(t, c, "a", palisade.Wait(patience)))
}

func TestLockAsksASingleAddressTwiceBeforeItWaitsLonger(t *testing.T) {
	s := inTurn(t, "<html>", "<html>", takenJSON)
	limits := make(chan string, 100)
	s.observe = func(r *http.Request) { limits <- r.Header.Get("Palisade-Timeout-Ms") }
	_, _ = patientClient(t, s).TryLock(background, "a")
	if got := []string{<-limits, <-limits, <-limits}; strings.Join(got, " ") != "900 900 1800" {
		t.Error(got)
	}
}

func TestNewRefusesWrongGatewayOptions(t *testing.T) {
	certificate, _ := certificateFiles(t)
	_, otherKey := certificateFiles(t)
	own := &http.Client{}
	for field, configs := range map[string][]palisade.Config{
		"Proxy": {
			{Proxy: "https://u:secret@a:1"}, {Proxy: "u:secret@a:1"}, {Proxy: "http://u:secret%@a:1"},
			{Proxy: "http://a"}, {Proxy: "http://u:1/secret@a:1"}, {Proxy: "http://a:1", HTTPClient: own},
		},
		"PathPrefix": {
			{PathPrefix: "a?b"}, {PathPrefix: "a#b"}, {PathPrefix: "a b"}, {PathPrefix: "a\x00"}, {PathPrefix: "a//b"},
			{PathPrefix: "a/../b"}, {PathPrefix: "."}, {PathPrefix: "%2e%2E"}, {PathPrefix: "//"}, {PathPrefix: "%"},
		},
		"Headers": {
			{Headers: http.Header{"A: secret": {""}}}, {Headers: http.Header{"A": {"secret\n"}}},
			{Headers: http.Header{"host": {"secret"}}}, {Headers: http.Header{"palisade-timeout-ms": {"1"}}},
			{Headers: http.Header{"authorization": {"secret"}}, Token: "a"},
		},
		"Key":         {{Key: otherKey}, {Certificate: certificate}, {Certificate: certificate, Key: otherKey}},
		"Key names":   {{Certificate: certificate, Key: "secret"}, {Certificate: certificate, Key: "/dev/zero"}},
		"Certificate": {{Certificate: "go.mod"}, {Certificate: certificate, HTTPClient: own}},
		"or CA":       {{CA: certificate, HTTPClient: own}},
	} {
		for _, config := range configs {
			config.Endpoints = []string{"127.0.0.1"}
			_, err := palisade.New(config)
			if err == nil || !strings.Contains(err.Error(), field) || strings.Contains(err.Error(), "secret") {
				t.Errorf("%+v: %v", config, err)
			}
		}
	}
}

func TestHTTPClientLeavesASilentConnectionOfHTTP2(t *testing.T) {
	var silent atomic.Value
	server := httptest.NewUnstartedServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if !silent.CompareAndSwap(nil, r.RemoteAddr) && silent.Load() == r.RemoteAddr {
			<-r.Context().Done()
			return
		}
		answerView(w, r)
	}))
	server.EnableHTTP2 = true
	server.StartTLS()
	defer server.Close()
	config := palisade.Config{Endpoints: []string{server.URL}, HTTPClient: server.Client(), Timeout: patience}
	client, err := palisade.New(config)
	if err != nil {
		t.Fatal(err)
	}
	defer client.Close()
	// The first connection answers only once.
	for i := 0; i < 2; i++ {
		if _, err := client.Holders(context.Background(), "a"); err != nil {
			t.Fatal(err)
		}
	}
}
