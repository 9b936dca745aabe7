// The connections of the light client.

package main

import (
	"bufio"
	"crypto/tls"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"os"
	"strings"
	"time"
)

// socket starts its timeout at each write, and looks for a response once more when the timeout expires. So a client's wait
// for this process's CPU does not cause retries, which clients on their own machines would not make either.
type socket struct {
	*net.TCPConn
	timeout time.Duration
}

func (s *socket) Write(data []byte) (int, error) {
	if err := s.SetDeadline(time.Now().Add(s.timeout)); err != nil {
		return 0, err
	}
	return s.TCPConn.Write(data)
}

func (s *socket) Read(data []byte) (int, error) {
	count, err := s.TCPConn.Read(data)
	if errors.Is(err, os.ErrDeadlineExceeded) && s.SetDeadline(time.Now().Add(time.Millisecond)) == nil {
		return s.TCPConn.Read(data)
	}
	return count, err
}

type connection struct {
	*tls.Conn
	socket   *socket
	reader   *bufio.Reader
	lastUsed time.Time
}

// send makes one attempt. Like net/http, it replaces an idle connection that the node has closed.
func (c *client) send(n *node, target, body string, timeout time.Duration, waits bool) (r reply, err error) {
	r.sent = time.Now()
	var conn *connection
	var slack time.Duration
	c.mutex.Lock()
	if last := len(n.idle) - 1; last >= 0 {
		conn, n.idle = n.idle[last], n.idle[:last]
	}
	if waits {
		c.waitsAt, slack = n, longer(shorter(c.slack(), ttl*3/4-timeout), 0)
	}
	c.mutex.Unlock()
	isReused := conn != nil
	if !isReused {
		if conn, err = c.dial(n, shorter(timeout, 2*time.Second)); err != nil {
			return reply{Code: "no connection"}, err
		}
	}
	if waits {
		c.mutex.Lock()
		c.waitsOn = conn
		c.mutex.Unlock()
	}
	limit := timeout
	if target == "POST /v1/acquire" && !waits {
		// If the request queues, the node uses all its time.
		limit = longer(timeout-time.Second/3, timeout/2)
	}
	head := fmt.Sprintf("%s HTTP/1.1\r\nHost: %s\r\nPalisade-Timeout-Ms: %d\r\n", target, n.address, limit.Milliseconds()*9/10)
	if body != "" {
		head += fmt.Sprintf("Authorization: Bearer %s\r\nContent-Type: application/json\r\nContent-Length: %d\r\n", c.token, len(body))
	}
	conn.socket.timeout = timeout + slack
	leader, err := conn.exchange(head+"\r\n"+body, &r)

	c.mutex.Lock()
	if waits {
		c.waitsOn = nil
	}
	if leader == "self" {
		c.preferred = n
	}
	if err == nil {
		conn.lastUsed, n.idle = time.Now(), append(n.idle, conn)
	} else {
		conn.socket.Close()
	}
	hasDied := err != nil && isReused && !errors.Is(err, net.ErrClosed)
	wasClosedBefore := hasDied && time.Since(r.sent) < shorter(timeout, time.Second)/2
	if hasDied && !wasClosedBefore {
		c.closeIdle(0)
	}
	c.mutex.Unlock()
	if wasClosedBefore {
		return c.send(n, target, body, timeout, waits)
	} else if err != nil {
		r.Code = "no response"
	}
	return r, err
}

func (c *client) dial(n *node, timeout time.Duration) (*connection, error) {
	tcp, err := net.DialTimeout("tcp", n.address, timeout)
	if err != nil {
		return nil, err
	}
	config := c.tls.Clone()
	// It is the key of the session cache.
	config.ServerName, _, _ = strings.Cut(n.address, ":")
	socket := &socket{tcp.(*net.TCPConn), timeout}
	conn := tls.Client(socket, config)
	if err = socket.SetLinger(0); err == nil {
		err = conn.Handshake()
	}
	if err != nil {
		tcp.Close()
		return nil, err
	}
	return &connection{Conn: conn, socket: socket, reader: bufio.NewReaderSize(conn, 1024)}, nil
}

// exchange decodes the response into r, and returns its header `palisade-leader`.
func (c *connection) exchange(request string, r *reply) (leader string, err error) {
	if _, err := io.WriteString(c, request); err != nil {
		return "", err
	}
	response, err := http.ReadResponse(c.reader, nil)
	if err != nil {
		return "", err
	}
	body, err := io.ReadAll(response.Body)
	if err == nil && len(body) > 0 && body[0] == '{' {
		err = json.Unmarshal(body, r)
	}
	return response.Header.Get("Palisade-Leader"), err
}

// closeIdle closes the connections that have been idle for this long. The caller must hold c.mutex.
func (c *client) closeIdle(limit time.Duration) {
	for _, n := range c.nodes {
		for len(n.idle) > 0 && time.Since(n.idle[0].lastUsed) >= limit {
			n.idle[0].socket.Close()
			n.idle = n.idle[1:]
		}
	}
}
