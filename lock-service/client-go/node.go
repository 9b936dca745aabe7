package palisade

import (
	"context"
	"sync"
	"sync/atomic"
	"time"
)

const (
	// After a node has failed, the client prefers the other nodes for a while. This backoff doubles with each further
	// failure.
	firstBackoff   = 500 * time.Millisecond
	longestBackoff = 5 * time.Second
	// The pause between two probes of a node at which requests wait. It is also the shortest timeout of a probe.
	probeInterval = time.Second
	longestProbe  = 8 * time.Second
	healthPath    = "/healthz"
	// The slack shrinks by one second in this many seconds.
	slackDecay = 4
)

// slack is extra time for probes and waits on a slow cluster, because moving the waits again and again would add load.
// Slow probes increase it, and it shrinks with time. All nodes share it.
type slack struct{ zeroAt atomic.Int64 }

func (s *slack) get() time.Duration {
	return max(time.Duration(s.zeroAt.Load())-now(), 0) / slackDecay
}

// record takes the duration of a probe, whether it has succeeded or not.
func (s *slack) record(took time.Duration) {
	needed := min(3*took, longestProbe) - probeInterval
	s.zeroAt.Store(int64(now() + slackDecay*max(needed, s.get())))
}

// node is one node of the cluster, and what the client knows of it.
type node struct {
	url    string
	client *Client
	// Its index in client.nodes.
	number int
	// With HTTP/2, which the program's client may use, a dead connection outlives a failed request. So the next request
	// tells net/http to use its connection for the last time.
	hasSuspectConnection atomic.Bool

	mutex sync.Mutex
	// backoffUntil is when the node's backoff ends, or zero if the node works. backoff is the length of the latest
	// backoff.
	backoffUntil, backoff time.Duration
	isProbing             bool
	// The functions that cancel the requests that wait at this node.
	waits map[*context.CancelFunc]bool
}

// nextNode chooses among the nodes that this round has not asked yet. It returns the number of the first node that
// works. If none works, it chooses the node whose backoff ends first. It returns -1 if all nodes have been asked.
func (c *Client) nextNode(asked []bool) int {
	best, bestUntil, first := -1, forever, c.leader.preferred.Load().number
	for i := range c.nodes {
		number := (first + i) % len(c.nodes)
		if asked[number] {
			continue
		}
		until := c.nodes[number].retryTime()
		if until == 0 {
			return number
		}
		if until < bestUntil {
			best, bestUntil = number, until
		}
	}
	return best
}

// retryTime returns when the node's backoff ends, or zero if the node works. If this time has passed, retryTime probes
// the node in the background, so that no caller has to wait for a node that may still be down.
func (n *node) retryTime() time.Duration {
	n.mutex.Lock()
	defer n.mutex.Unlock()
	if n.backoffUntil != 0 && !n.isProbing && now() > n.backoffUntil {
		n.isProbing = true
		go func() {
			isAlive := n.isAlive(probeInterval)
			n.mutex.Lock()
			defer n.mutex.Unlock()
			n.isProbing = false
			if isAlive {
				n.backoffUntil = 0
			} else {
				n.startBackoff()
			}
		}()
	}
	return n.backoffUntil
}

// recordSuccess records that the node served a request.
func (n *node) recordSuccess() {
	n.client.noteServed()
	n.mutex.Lock()
	defer n.mutex.Unlock()
	n.backoffUntil, n.backoff = 0, 0
}

// recordFailure records that the node did not serve a request. Requests that fail together count as one failure.
func (n *node) recordFailure() {
	n.mutex.Lock()
	defer n.mutex.Unlock()
	if n.backoffUntil == 0 {
		n.startBackoff()
	}
}

func (n *node) startBackoff() {
	n.backoff = min(max(2*n.backoff, firstBackoff), longestBackoff)
	n.backoffUntil = now() + n.backoff
}

// isAlive probes the node. Any HTTP response counts as success.
func (n *node) isAlive(timeout time.Duration) bool {
	ctx, cancel := context.WithTimeout(context.Background(), timeout)
	defer cancel()
	response, _, err := n.client.open(ctx, n, healthPath, nil, timeout, "")
	if err != nil {
		return false
	}
	defer response.Body.Close()
	_, err = read(response) // Read the whole body, so that the connection can be reused.
	return err == nil
}

// beginWait returns a context for a request that waits at this node. The context ends if the node does not answer a
// probe. Call the returned function after the request.
func (n *node) beginWait(ctx context.Context) (context.Context, func()) {
	ctx, cancel := context.WithCancel(ctx)
	n.mutex.Lock()
	defer n.mutex.Unlock()
	if n.waits == nil {
		n.waits = make(map[*context.CancelFunc]bool)
		go n.probeDuringWaits()
	}
	n.waits[&cancel] = true
	return ctx, func() {
		cancel()
		n.mutex.Lock()
		defer n.mutex.Unlock()
		delete(n.waits, &cancel)
	}
}

// probeDuringWaits probes the node regularly. If the node hangs, it cancels the requests that wait there. It returns
// when no request waits there any more.
func (n *node) probeDuringWaits() {
	for {
		time.Sleep(probeInterval)
		n.mutex.Lock()
		if len(n.waits) == 0 {
			n.waits = nil
			n.mutex.Unlock()
			return
		}
		n.mutex.Unlock()
		began := now()
		isAlive := n.isAlive(probeInterval + n.client.slack.get())
		n.client.slack.record(now() - began)
		if isAlive {
			continue
		}
		n.recordFailure()
		n.mutex.Lock()
		for cancel := range n.waits {
			(*cancel)()
		}
		n.mutex.Unlock()
	}
}
