package palisade

import (
	"context"
	"net/http"
	"sync"
	"sync/atomic"
	"time"
)

const (
	// The client looks for the leader after this many responses of other nodes. So a program that takes one lock and
	// ends opens no further connections.
	responsesBeforeSearch = 3
	searchInterval        = time.Second
)

// leader keeps track of which of the client's endpoints leads the cluster. Calls are faster there.
type leader struct {
	// The node to ask first. It is a random one until a node says that it leads.
	preferred atomic.Pointer[node]
	// Ends when the client is closed.
	searching     context.Context
	stopSearching context.CancelFunc

	mutex sync.Mutex
	// How many calls other nodes have answered since the last search, and when the next search may begin.
	responses int
	searchAt  time.Duration
}

// noteLeader takes what a response of n says about the leader.
func (c *Client) noteLeader(n *node, response *http.Response) {
	if response.Header.Get("Palisade-Leader") == "self" {
		c.leader.preferred.Store(n)
	}
}

// searchLeader counts a response of n, and probes the other nodes if a search is due. Renewals and waits do not count, so
// that idle clients stay spread over the nodes.
func (c *Client) searchLeader(n *node, response *http.Response) {
	if name := response.Header.Get("Palisade-Leader"); name != "" && name != "self" && c.leader.countResponse() {
		for _, other := range c.nodes {
			if other != n {
				go other.askIfLeader()
			}
		}
	}
}

// countResponse counts a response of a node that does not lead, and reports whether to look for the leader now.
func (l *leader) countResponse() bool {
	l.mutex.Lock()
	defer l.mutex.Unlock()
	if l.responses++; l.responses < responsesBeforeSearch || now() < l.searchAt {
		return false
	}
	l.responses, l.searchAt = 0, now()+searchInterval
	return l.searching.Err() == nil
}

// askIfLeader sends a health check whose failure changes nothing.
func (n *node) askIfLeader() {
	c := n.client
	ctx, cancel := context.WithTimeout(c.leader.searching, probeInterval)
	defer cancel()
	request, err := c.newRequest(ctx, n, healthPath, nil, probeInterval, "")
	if err != nil {
		return
	}
	if response, err := c.http.Do(request); err == nil {
		defer response.Body.Close()
		c.noteLeader(n, response)
		_, _ = read(response) // Read the whole body, so that the connection can be reused.
	}
}
