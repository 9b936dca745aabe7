// The light client sends the requests of the Go client, by the timing rules of docs/reference/write-a-client.md. It takes
// less CPU time, because it reads each response in the caller's goroutine, and trusts the nodes.

package main

import (
	"crypto/rand"
	"crypto/tls"
	"fmt"
	mathrand "math/rand"
	"os"
	"strings"
	"sync"
	"time"
)

const (
	// The local deadline, with the Go client's default time to stop.
	safeTime    = ttl*99/100 - 250*time.Millisecond - time.Second
	callTimeout = 5 * time.Second
	longestIdle = 25 * time.Second
	owner       = "machine-12345:12345"
)

type reply struct {
	Code         string
	Granted      bool
	Holds        []struct{}
	Retryable    bool
	RetryAfterMS time.Duration `json:"retry_after_ms"`
	RenewAfterMS time.Duration `json:"renew_after_ms"`
	RemainingMS  time.Duration `json:"remaining_ms"`

	sent time.Time
}

type node struct {
	address string
	idle    []*connection
	// Zero while the node works.
	probeAt time.Time
	backoff time.Duration
}

type client struct {
	tls   *tls.Config
	token string

	mutex     sync.Mutex
	nodes     []*node
	preferred *node
	slackEnd  time.Time
	// The node at which a request waits, and its connection once it has one.
	waitsAt *node
	waitsOn *connection
}

// acquire waits for the lock with a new client, which shares no connections.
func acquire(name string) (waitForLoss func(), err error) {
	token, err := os.ReadFile(*tokenFile)
	if err != nil {
		return nil, err
	}
	c := &client{token: strings.TrimSpace(string(token))}
	// The nodes do the same work as for the Go client's settings. They have no post-quantum key exchange.
	c.tls = &tls.Config{InsecureSkipVerify: true, CurvePreferences: []tls.CurveID{tls.X25519}}
	c.tls.ClientSessionCache = tls.NewLRUClientSessionCache(3)
	for _, url := range strings.Split(*endpoints, ",") {
		c.nodes = append(c.nodes, &node{address: strings.TrimPrefix(url, "https://")})
	}
	c.preferred = c.nodes[mathrand.Intn(len(c.nodes))]

	lease := newLease()
	grant := c.queue(name, lease)
	for !grant.Granted {
		go c.revoke(lease)
		time.Sleep(jitter(time.Second))
		lease = newLease()
		grant = c.queue(name, lease)
	}
	return func() {
		c.renew(lease, grant)
		go func() {
			c.revoke(lease)
			c.mutex.Lock()
			defer c.mutex.Unlock()
			c.closeIdle(0)
		}()
	}, nil
}

func (c *client) revoke(lease string) {
	c.call("leases/revoke", fmt.Sprintf(`{"lease":%q}`, lease), 0, time.Now().Add(ttl))
}

// queue waits until the request gets the lock or ends. Its attempts are short until a node says that it waits.
func (c *client) queue(name, lease string) reply {
	const wait = 24 * time.Hour
	body := acquireBody(name, lease, wait)
	r := c.call("acquire", body, 0, time.Now().Add(callTimeout))
	if r.Code != "still_waiting" {
		return r
	}
	done := make(chan struct{})
	defer close(done)
	go c.probeDuringWait(done)
	for r.Code == "still_waiting" {
		r = c.call("acquire", body, ttl/2, time.Now().Add(wait))
	}
	return r
}

// renew returns when the lock is lost.
func (c *client) renew(lease string, last reply) {
	for {
		began := last.sent.Add(last.RemainingMS*time.Millisecond - ttl)
		time.Sleep(time.Until(began.Add(last.RenewAfterMS * time.Millisecond)))
		until := began.Add(safeTime)
		last = c.call("renew", fmt.Sprintf(`{"lease":%q}`, lease), 0, until)
		if last.Code != "" || !time.Now().Before(until) || len(last.Holds) == 0 {
			return
		}
	}
}

// call tries one node after another, and pauses after each pass. Each attempt may wait at its node for `wait`.
func (c *client) call(path, body string, wait time.Duration, until time.Time) reply {
	attempt, pauseLimit, tooSlow := time.Second, 50*time.Millisecond, 0
	for {
		pause := jitter(pauseLimit)
		for nodes := c.nodesInOrder(); len(nodes) > 0; {
			if time.Until(until) < 50*time.Millisecond {
				return reply{Code: "unavailable"}
			}
			r, err := c.send(nodes[0], "POST /v1/"+path, body, shorter(attempt+wait, time.Until(until)), wait > 0)
			if err == nil && (!r.Retryable || r.Code == "still_waiting") {
				c.record(nodes[0], true)
				return r
			}
			counts.Add("retried after "+r.Code, 1)
			if err == nil && r.Code != "no_leader" && r.Code != "deadline_exceeded" {
				pause = longer(pause, r.RetryAfterMS*time.Millisecond)
				break
			}
			c.record(nodes[0], false)
			if r.Code == "deadline_exceeded" {
				if tooSlow++; tooSlow == 2 {
					attempt = longer(attempt, 3*time.Second)
					continue
				}
			}
			nodes = nodes[1:]
		}
		time.Sleep(shorter(pause, time.Until(until)/2))
		attempt, pauseLimit = shorter(2*attempt, 8*time.Second), shorter(2*pauseLimit, time.Second)
	}
}

// nodesInOrder puts failed nodes last, and probes those in the background that would otherwise be first.
func (c *client) nodesInOrder() (working []*node) {
	c.mutex.Lock()
	defer c.mutex.Unlock()
	c.closeIdle(longestIdle)
	for c.nodes[0] != c.preferred {
		c.nodes = append(c.nodes[1:], c.nodes[0])
	}
	var failed []*node
	for _, n := range c.nodes {
		if n.probeAt.IsZero() {
			working = append(working, n)
			continue
		}
		failed = append(failed, n)
		if working == nil && time.Now().After(n.probeAt) {
			n.startBackoff()
			go c.probe(n, time.Second)
		}
	}
	return append(working, failed...)
}

func (c *client) record(n *node, works bool) {
	c.mutex.Lock()
	defer c.mutex.Unlock()
	if works {
		n.probeAt, n.backoff = time.Time{}, 0
	} else if n.probeAt.IsZero() {
		n.startBackoff()
	}
}

func (n *node) startBackoff() {
	n.backoff = shorter(longer(2*n.backoff, 500*time.Millisecond), 5*time.Second)
	n.probeAt = time.Now().Add(n.backoff)
}

func (c *client) probe(n *node, timeout time.Duration) bool {
	_, err := c.send(n, "GET /healthz", "", timeout, false)
	c.record(n, err == nil)
	return err == nil
}

// probeDuringWait aborts the waiting request if its node hangs.
func (c *client) probeDuringWait(done <-chan struct{}) {
	for sleep(time.Second, done) {
		c.mutex.Lock()
		n, timeout, began := c.waitsAt, time.Second+c.slack(), time.Now()
		c.mutex.Unlock()
		isAlive := n == nil || c.probe(n, timeout)
		c.mutex.Lock()
		c.slackEnd = time.Now().Add(4 * longer(shorter(3*time.Since(began), 8*time.Second)-time.Second, c.slack()))
		if !isAlive && c.waitsAt == n && c.waitsOn != nil {
			c.waitsOn.socket.Close()
		}
		c.mutex.Unlock()
	}
}

// The caller must hold c.mutex.
func (c *client) slack() time.Duration { return longer(time.Until(c.slackEnd), 0) / 4 }

func acquireBody(name, lease string, wait time.Duration) string {
	const body = `{"lock":%q,"lease":%q,"request_id":%q,"owner":%q,"ttl_ms":%d,"wait_ms":%d}`
	return fmt.Sprintf(body, name, lease, lease[:16], owner, ttl.Milliseconds(), wait.Milliseconds())
}

func newLease() string {
	secret := make([]byte, 16)
	rand.Read(secret) // It never fails.
	return fmt.Sprintf("%x", secret)
}

// sleep returns false if `done` is closed first.
func sleep(duration time.Duration, done <-chan struct{}) bool {
	select {
	case <-time.After(duration):
		return true
	case <-done:
		return false
	}
}

func jitter(limit time.Duration) time.Duration { return time.Duration(mathrand.Int63n(int64(limit))) }

func shorter(one, other time.Duration) time.Duration { return one + other - longer(one, other) }

func longer(one, other time.Duration) time.Duration {
	if one > other {
		return one
	}
	return other
}
