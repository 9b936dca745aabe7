package main

import (
	"bytes"
	"context"
	"fmt"
	"io"
	"net/http"
	"strings"
	"sync"
	"time"
)

// bug makes the client behave wrongly, to show that the judge finds it. Users of the client cannot reach this.
type bug struct {
	name string
	base http.RoundTripper

	mutex sync.Mutex
	// Of the lock that is held, or zero.
	ttl time.Duration
	// The lease whose cancel was forgotten last.
	forgotten string
	// Until when it believes to hold the lock, because of answers that came late.
	until time.Time
}

func (b *bug) isKnown() bool {
	switch b.name {
	case "", "renews-too-late", "forgets-to-cancel", "believes-late-answers":
		return true
	}
	return false
}

func (b *bug) plant(base http.RoundTripper) http.RoundTripper {
	if b.name == "" {
		return base
	}
	b.base = base
	return b
}

func (b *bug) hold(ttl time.Duration) {
	b.mutex.Lock()
	defer b.mutex.Unlock()
	b.ttl, b.until = ttl, time.Time{}
}

func (b *bug) believes() bool {
	b.mutex.Lock()
	defer b.mutex.Unlock()
	return time.Now().Before(b.until)
}

// RoundTrip sends a request, or does something else.
func (b *bug) RoundTrip(r *http.Request) (*http.Response, error) {
	b.mutex.Lock()
	ttl, forgotten := b.ttl, b.forgotten
	b.mutex.Unlock()
	body, err := io.ReadAll(r.Body)
	if err != nil {
		return nil, err
	}
	r = r.Clone(r.Context())
	r.Body = io.NopCloser(bytes.NewReader(body))
	switch {
	case b.name == "renews-too-late" && r.URL.Path == "/v1/renew" && ttl > 0:
		go b.later(r, body, ttl)
		return made(r, fmt.Sprintf(`{"position":"1.0","ttl_ms":%d,"renew_after_ms":%d}`, ttl.Milliseconds(), ttl.Milliseconds()/3)), nil
	case b.name == "forgets-to-cancel" && r.URL.Path == "/v1/cancel":
		lease := secret(body)
		b.mutex.Lock()
		b.forgotten = lease
		b.mutex.Unlock()
		go b.renewForgotten(r, lease)
		return made(r, `{"position":"1.0"}`), nil
	case b.name == "forgets-to-cancel" && r.URL.Path == "/v1/leases/revoke" && secret(body) == forgotten:
		return made(r, `{"position":"1.0"}`), nil
	case b.name == "believes-late-answers" && r.URL.Path == "/v1/renew" && ttl > 0:
		answer, err := b.base.RoundTrip(r)
		// The longer it is on its way, the more often the process is paused meanwhile.
		time.Sleep(ttl / 8)
		if err == nil && answer.StatusCode == http.StatusOK {
			b.mutex.Lock()
			b.until = time.Now().Add(ttl)
			b.mutex.Unlock()
		}
		return answer, err
	}
	return b.base.RoundTrip(r)
}

// later sends the request after this long.
func (b *bug) later(r *http.Request, body []byte, pause time.Duration) {
	time.Sleep(pause)
	b.send(r, r.URL.Path, body)
}

// renewForgotten renews a lease for as long as this program runs.
func (b *bug) renewForgotten(r *http.Request, lease string) {
	for b.send(r, "/v1/renew", []byte(`{"lease":"`+lease+`"}`)) {
		time.Sleep(300 * time.Millisecond)
	}
}

func (b *bug) send(r *http.Request, path string, body []byte) bool {
	r = r.Clone(context.Background())
	r.URL.Path = path
	r.Body, r.ContentLength, r.GetBody = io.NopCloser(bytes.NewReader(body)), int64(len(body)), nil
	answer, err := b.base.RoundTrip(r)
	if err != nil {
		return true
	}
	answer.Body.Close()
	return answer.StatusCode != http.StatusNotFound && answer.StatusCode != http.StatusConflict
}

func secret(body []byte) string {
	_, rest, _ := strings.Cut(string(body), `"lease":"`)
	lease, _, _ := strings.Cut(rest, `"`)
	return lease
}

func made(r *http.Request, body string) *http.Response {
	return &http.Response{
		StatusCode: http.StatusOK, Proto: "HTTP/1.1", ProtoMajor: 1, ProtoMinor: 1, Request: r,
		Header: make(http.Header), Body: io.NopCloser(strings.NewReader(body)), ContentLength: int64(len(body)),
	}
}
