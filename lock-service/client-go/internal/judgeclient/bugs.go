package main

import (
	"bytes"
	"context"
	"crypto/sha256"
	"encoding/hex"
	"encoding/json"
	"io"
	"net/http"
	"strconv"
	"strings"
	"sync"
	"time"
)

// bug makes the client behave wrongly, to show that the judge finds the bug. Users of the client cannot reach this
// code.
type bug struct {
	name string
	base http.RoundTripper

	mutex sync.Mutex
	// The TTL of the held lock, or zero if no lock is held.
	ttl time.Duration
	// The lease of the last cancel request that the bug dropped.
	forgotten string
	// Until this time, the program wrongly believes that it holds the lock, because it counts the TTL from when an
	// answer arrived.
	until time.Time
	// The locks of the last grant.
	granted any
}

func (b *bug) isKnown() bool {
	switch b.name {
	case "", "renews-too-late", "forgets-to-cancel", "believes-late-answers", "believes-any-answer", "ignores-holds":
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

// RoundTrip sends a request, unless the bug delays or drops it.
func (b *bug) RoundTrip(r *http.Request) (*http.Response, error) {
	b.mutex.Lock()
	ttl, forgotten, granted := b.ttl, b.forgotten, b.granted
	b.mutex.Unlock()
	body, err := io.ReadAll(r.Body)
	if err != nil {
		return nil, err
	}
	r = r.Clone(r.Context())
	r.Body = io.NopCloser(bytes.NewReader(body))
	switch {
	case b.name == "renews-too-late" && r.URL.Path == "/v1/renew" && ttl > 0:
		go b.sendLater(r, body, ttl)
		return fakeResponse(r, message{
			"lease_id": leaseID(body), "holds": granted, "position": strconv.FormatInt(time.Now().UnixNano(), 10) + ".0",
			"ttl_ms": ttl.Milliseconds(), "remaining_ms": ttl.Milliseconds(), "renew_after_ms": ttl.Milliseconds() / 3,
		})
	case b.name == "forgets-to-cancel" && r.URL.Path == "/v1/cancel":
		lease := leaseSecret(body)
		b.mutex.Lock()
		b.forgotten = lease
		b.mutex.Unlock()
		go b.renewForgotten(r, lease)
		return fakeResponse(r, message{"position": "1.0", "result": "cancelled"})
	case b.name == "forgets-to-cancel" && r.URL.Path == "/v1/leases/revoke" && leaseSecret(body) == forgotten:
		return fakeResponse(r, message{"position": "1.0", "lease_id": leaseID(body), "was_live": true})
	case b.name == "ignores-holds" && r.URL.Path == "/v1/renew":
		return b.changeAnswer(r, func(answer message) { answer["holds"] = granted })
	case b.name == "believes-any-answer" && r.URL.Path == "/v1/acquire":
		var asked message
		if err := json.Unmarshal(body, &asked); err != nil {
			return nil, err
		}
		return b.changeAnswer(r, func(answer message) {
			answer["lease"], answer["lease_id"], answer["request_id"] = asked["lease"], leaseID(body), asked["request_id"]
		})
	case (b.name == "renews-too-late" || b.name == "ignores-holds") && r.URL.Path == "/v1/acquire":
		return b.changeAnswer(r, func(answer message) {
			b.mutex.Lock()
			defer b.mutex.Unlock()
			b.granted = answer["locks"]
		})
	case b.name == "believes-late-answers" && r.URL.Path == "/v1/renew" && ttl > 0:
		answer, err := b.base.RoundTrip(r)
		// Delay the answer. This makes it more likely that the process is paused before the answer arrives.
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

// changeAnswer sends the request, and lets change see and modify a successful answer.
func (b *bug) changeAnswer(r *http.Request, change func(message)) (*http.Response, error) {
	response, err := b.base.RoundTrip(r)
	if err != nil || response.StatusCode != http.StatusOK {
		return response, err
	}
	defer response.Body.Close()
	var answer message
	decoder := json.NewDecoder(response.Body)
	decoder.UseNumber()
	if err := decoder.Decode(&answer); err != nil {
		return nil, err
	}
	change(answer)
	return fakeResponse(r, answer)
}

// sendLater sends the request after the pause.
func (b *bug) sendLater(r *http.Request, body []byte, pause time.Duration) {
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

func leaseSecret(body []byte) string {
	_, rest, _ := strings.Cut(string(body), `"lease":"`)
	lease, _, _ := strings.Cut(rest, `"`)
	return lease
}

func leaseID(body []byte) string {
	secret, _ := hex.DecodeString(leaseSecret(body))
	id := sha256.Sum256(secret)
	return hex.EncodeToString(id[:16])
}

func fakeResponse(r *http.Request, answer message) (*http.Response, error) {
	body, err := json.Marshal(answer)
	return &http.Response{
		StatusCode: http.StatusOK, Proto: "HTTP/1.1", ProtoMajor: 1, ProtoMinor: 1, Request: r,
		Header: make(http.Header), Body: io.NopCloser(bytes.NewReader(body)), ContentLength: int64(len(body)),
	}, err
}
