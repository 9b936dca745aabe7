package palisade_test

import (
	"context"
	"errors"
	"fmt"
	"net"
	"net/http"
	"net/http/httptest"
	"os/exec"
	"path/filepath"
	"strings"
	"sync"
	"sync/atomic"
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

func TestHTTPClientFollowsNoRedirect(t *testing.T) {
	target := startServer(t, answerView)
	url := startServer(t, func(w http.ResponseWriter, r *http.Request) {
		http.Redirect(w, r, target, http.StatusTemporaryRedirect)
	})
	expectError(t, "HTTP status 307", url, palisade.Config{HTTPClient: &http.Client{}})
}

func TestLockCancelsARequestThatNetHTTPHasSentBeforeADialError(t *testing.T) {
	// With an Idempotency-Key, net/http repeats a POST that fails on an old connection.
	var isDown atomic.Bool
	s := startScript(t, func(got received) (int, string) {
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
	s := startScript(t, func(received) (int, string) { return http.StatusOK, grantJSON })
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
	var polls atomic.Int64
	c := patientClient(t, startScript(t, func(got received) (int, string) {
		switch polls.Add(1) {
		case 1, 3:
			return http.StatusBadGateway, "<html>"
		case 2:
			return http.StatusConflict, stillWaitingJSON
		}
		return http.StatusOK, grantJSON
	}))
	c.SpendRetryBudget()
	unlock(t, take(t, c, "a", palisade.Wait(patience)))
}

// tests/clients/protocol has the options that all clients reject.
func TestNewRefusesWrongGatewayOptions(t *testing.T) {
	certificate, _ := certificateFiles(t)
	own := &http.Client{}
	for field, configs := range map[string][]palisade.Config{
		"Proxy":       {{Proxy: "http://u:secret%@a:1"}, {Proxy: "http://a"}, {Proxy: "http://a:1", HTTPClient: own}},
		"PathPrefix":  {{PathPrefix: "%"}},
		"Key names":   {{Certificate: certificate, Key: "secret"}},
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

func TestCloseEndsTheSearchForTheLeader(t *testing.T) {
	checks := make(chan *http.Request, 10)
	own := transport(func(r *http.Request) (*http.Response, error) {
		if r.URL.Path == "/healthz" {
			checks <- r
			<-r.Context().Done()
			return nil, r.Context().Err()
		}
		response := httptest.NewRecorder()
		response.Header().Set("Palisade-Leader", "0000000000000002")
		answerView(response, r)
		return response.Result(), nil
	})
	c := newClient(t, palisade.Config{Endpoints: []string{"127.0.0.1:1,127.0.0.1:2"}, HTTPClient: &http.Client{Transport: own}})
	eventually(t, "it looks for the leader", func() bool {
		_, err := c.Holders(background, "a")
		return err == nil && len(checks) > 0
	})
	c.Close()
	if (<-checks).Context().Err() == nil {
		t.Error("the health check still runs")
	}
}

func TestEachValueOfAnAuthorizationHeaderNeedsAScheme(t *testing.T) {
	headers := http.Header{"authorization": {"", "Bearer sesame"}}
	_, err := palisade.New(palisade.Config{Endpoints: []string{"node.invalid:7101"}, Headers: headers})
	if err == nil || !strings.Contains(err.Error(), "has no scheme") {
		t.Fatal(err)
	}
}
