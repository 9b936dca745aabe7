package palisade

import (
	"bufio"
	"context"
	"crypto/tls"
	"errors"
	"io"
	"net"
	"net/http"
	"os"
	"sync"
	"sync/atomic"
	"time"
)

const (
	connectTime = 2 * time.Second
	// Older nodes close idle connections after 30 s.
	longestIdle = 25 * time.Second
)

// transport sends HTTP/1.1 requests, and reuses the connections. It needs half the CPU time of http.Transport, which
// runs two goroutines for each connection. It uses no proxy, because a proxy could see the access token.
type transport struct {
	tls   *tls.Config
	names *hostNames
	mutex sync.Mutex
	idle  map[string][]*connection
}

type connection struct {
	net.Conn
	reader    *bufio.Reader
	writer    *bufio.Writer
	idleSince time.Time
}

// RoundTrip sends the request, on an idle connection if there is one. If that connection fails, RoundTrip sends the
// request again on a new connection, because the node may have closed the old connection or restarted.
func (t *transport) RoundTrip(r *http.Request) (*http.Response, error) {
	node := r.URL.Scheme + "://" + r.URL.Host
	c := t.takeIdle(node)
	for firstErr := error(nil); ; {
		isNew := c == nil
		if isNew {
			var err error
			if c, err = t.connect(r); err != nil && firstErr != nil {
				return nil, firstErr // Unlike a dial error, this error shows that the request may have arrived.
			} else if err != nil {
				return nil, err
			}
		}
		finish := c.interruptOnDone(r.Context())
		response, err := c.exchange(r)
		if err == nil {
			response.Body = &body{ReadCloser: response.Body, end: func(isRead bool) {
				if finish() && isRead && !response.Close {
					t.putIdle(node, c)
				} else {
					c.Close()
				}
			}}
			return response, nil
		}
		finish()
		c.Close()
		if isNew || errors.Is(err, os.ErrDeadlineExceeded) || r.GetBody == nil && r.Body != nil {
			return nil, err
		}
		t.closeIdle(node)
		c, firstErr = nil, err
		if r.Body != nil {
			r = r.WithContext(r.Context()) // a copy
			if r.Body, err = r.GetBody(); err != nil {
				return nil, err
			}
		}
	}
}

// deadlineContext is a context whose deadline needs no timer. The transport sets the deadline on the connection
// instead.
type deadlineContext struct {
	context.Context
	deadline time.Time
}

func (l deadlineContext) Deadline() (time.Time, bool) { return l.deadline, true }

// connect opens a connection to the node. All its errors look like those of net.Dialer, so the caller knows that no
// request was sent.
func (t *transport) connect(r *http.Request) (*connection, error) {
	ctx, deadline := r.Context(), time.Now().Add(connectTime)
	if l, ok := ctx.(deadlineContext); ok {
		ctx = l.Context
		if l.deadline.Before(deadline) {
			deadline = l.deadline
		}
	}
	ctx, cancel := context.WithDeadline(ctx, deadline)
	defer cancel()
	conn, err := t.names.DialContext(ctx, "tcp", r.URL.Host)
	if err != nil {
		return nil, err
	}
	if r.URL.Scheme == "https" {
		config := t.tls.Clone()
		config.ServerName = r.URL.Hostname()
		secured := tls.Client(conn, config)
		if err := secured.HandshakeContext(ctx); err != nil {
			conn.Close()
			return nil, &net.OpError{Op: "dial", Net: "tcp", Addr: conn.RemoteAddr(), Err: err}
		}
		conn = secured
	}
	return &connection{Conn: conn, reader: bufio.NewReader(conn), writer: bufio.NewWriter(conn)}, nil
}

func (c *connection) exchange(r *http.Request) (*http.Response, error) {
	if err := r.Write(c.writer); err != nil {
		return nil, err
	}
	if err := c.writer.Flush(); err != nil {
		return nil, err
	}
	for {
		// A proxy may send interim responses first. They have no body.
		response, err := http.ReadResponse(c.reader, r)
		if err != nil || response.StatusCode >= http.StatusOK {
			return response, err
		}
	}
}

// interruptOnDone interrupts the connection's reads and writes when ctx ends. Call finish after the request. finish
// reports whether the connection can still be used.
func (c *connection) interruptOnDone(ctx context.Context) (finish func() bool) {
	deadline, _ := ctx.Deadline()
	_ = c.SetDeadline(deadline) // If this fails, the next read or write fails too.
	if ctx.Done() == nil {
		return func() bool { return true }
	}
	var isOver atomic.Bool
	finished := make(chan struct{})
	go func() {
		select {
		case <-finished:
		case <-ctx.Done():
			if isOver.CompareAndSwap(false, true) {
				_ = c.SetDeadline(time.Unix(1, 0))
			}
		}
	}()
	return func() bool {
		close(finished)
		return isOver.CompareAndSwap(false, true)
	}
}

func (t *transport) takeIdle(node string) *connection {
	t.mutex.Lock()
	defer t.mutex.Unlock()
	for {
		kept := t.idle[node]
		if len(kept) == 0 {
			return nil
		}
		c := kept[len(kept)-1]
		t.idle[node] = kept[:len(kept)-1]
		if time.Since(c.idleSince) < longestIdle {
			return c
		}
		c.Close()
	}
}

// putIdle stores a connection for reuse. It also closes the connections that have been idle for too long, which are at
// the start of the list.
func (t *transport) putIdle(node string, c *connection) {
	c.idleSince = time.Now()
	t.mutex.Lock()
	defer t.mutex.Unlock()
	kept := append(t.idle[node], c)
	for c.idleSince.Sub(kept[0].idleSince) > longestIdle {
		kept[0].Close()
		kept = kept[1:]
	}
	t.idle[node] = kept
}

// closeIdle closes the idle connections to a node. If node is empty, it closes the idle connections to all nodes.
func (t *transport) closeIdle(node string) {
	t.mutex.Lock()
	defer t.mutex.Unlock()
	for name, kept := range t.idle {
		if name == node || node == "" {
			for _, c := range kept {
				c.Close()
			}
			delete(t.idle, name)
		}
	}
}

// body wraps the body of a response. Close calls end, which decides whether the connection is reused.
type body struct {
	io.ReadCloser
	isRead bool
	once   sync.Once
	end    func(isRead bool)
}

func (b *body) Read(p []byte) (int, error) {
	n, err := b.ReadCloser.Read(p)
	b.isRead = b.isRead || err == io.EOF
	return n, err
}

func (b *body) Close() error {
	b.once.Do(func() { b.end(b.isRead) })
	return nil
}
