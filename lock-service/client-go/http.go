package palisade

import (
	"bytes"
	"context"
	"crypto/tls"
	"crypto/x509"
	"encoding/json"
	"errors"
	"io"
	"math/rand/v2"
	"net"
	"net/http"
	"net/http/httptrace"
	"net/url"
	"os"
	"strconv"
	"strings"
	"sync/atomic"
	"time"
)

const (
	longestReply = 16 << 20
	// A node repeats this header of a request in its response, unless it is of 0.8.0.
	nonceHeader  = "Palisade-Nonce"
	foreignReply = "its reply belongs to another request"
)

// reply has the fields of all answers that this client reads.
type reply struct {
	Position        string
	Lease           string
	LeaseID         string `json:"lease_id"`
	RequestID       string `json:"request_id"`
	Granted         *bool
	Locks           []hold
	Holds           []hold
	Leases          []leaseResult
	TTLMS           int64 `json:"ttl_ms"`
	RemainingMS     int64 `json:"remaining_ms"`
	RenewAfterMS    int64 `json:"renew_after_ms"`
	WasLive         *bool `json:"was_live"`
	Result          string
	Lock            string
	Token           int64
	Holders         []Holder
	QueueLength     int                      `json:"queue_length"`
	BlockedBy       string                   `json:"blocked_by"`
	FirstWaitsFor   *struct{ Detail string } `json:"first_waits_for"`
	Verdict         Verdict
	Attempt         int
	PreviousAttempt RunState `json:"previous_attempt"`

	Code         string
	Title        string
	Detail       string
	Reason       string
	LeaseEnd     string `json:"lease_end"`
	Outcome      string
	Retryable    bool
	RetryAfterMS int64 `json:"retry_after_ms"`

	status int
	// The whole body.
	text []byte
	// When the attempt that got this reply was sent.
	sent time.Duration
	// When the call began, if the outcome of an earlier attempt is unknown. Otherwise zero.
	uncertainSince time.Duration
}

// isAnswer reports whether the reply is an answer and not an error. The HTTP status cannot decide this, because "still
// waiting" and the results of fence checks come with several statuses.
func (r *reply) isAnswer() bool {
	return r.Position != "" && r.Code == "" || r.Granted != nil && !*r.Granted
}

// noReply says why a node did not answer.
type noReply struct {
	reason string
	// Whether the node may have received the request.
	arrived bool
	// Whether the connection is set up wrongly, so that repeating the request is useless.
	misconfigured bool
	// Whether one side has not accepted the certificate of the other.
	isRejected bool
	// Whether the request failed on a connection that had been used before.
	wasReused bool
}

func (e *noReply) Error() string { return e.reason }

// progress records how far net/http has got with one request, across all its own retries.
type progress struct {
	// Both stay false if the program's transport is not built on net/http.
	hasAskedForConnection, hasBegunTLS atomic.Bool
	// The last connection that the request was given, or nil.
	connection atomic.Pointer[httptrace.GotConnInfo]
}

// trace returns a context whose request records its progress in p.
func (p *progress) trace(ctx context.Context) context.Context {
	return httptrace.WithClientTrace(ctx, &httptrace.ClientTrace{
		GetConn:           func(string) { p.hasAskedForConnection.Store(true) },
		TLSHandshakeStart: func() { p.hasBegunTLS.Store(true) },
		GotConn:           func(info httptrace.GotConnInfo) { p.connection.Store(&info) },
	})
}

// newRequest returns a GET, or a POST if there is a body. limit is how long the node may take.
func (c *Client) newRequest(
	ctx context.Context, n *node, path string, body []byte, limit time.Duration, token string,
) (*http.Request, error) {
	method := http.MethodGet
	if body != nil {
		method = http.MethodPost
	}
	request, err := http.NewRequestWithContext(ctx, method, n.url+c.pathPrefix+path, bytes.NewReader(body))
	if err != nil {
		return nil, err
	}
	// Some proxies, such as tinyproxy, close each connection after one response without saying so. Tunnels stay open.
	request.Close = c.hasProxy && request.URL.Scheme == "http" || n.hasSuspectConnection.Swap(false)
	request.Header = c.newHeaders()
	// The node should answer shortly before this client hangs up.
	request.Header.Set("Palisade-Timeout-Ms", strconv.FormatInt(milliseconds(limit-min(limit/10, time.Second)), 10))
	if body != nil {
		request.Header.Set("Content-Type", "application/json")
		request.Header.Set(nonceHeader, strconv.FormatUint(rand.Uint64(), 16))
	}
	if token != "" {
		request.Header.Set("Authorization", "Bearer "+token)
	}
	return request, nil
}

// open sends a request, and returns as soon as the response begins. discard closes the connection, even after the body
// has been read.
func (c *Client) open(
	ctx context.Context, n *node, path string, body []byte, limit time.Duration, token string,
) (response *http.Response, discard func(), err error) {
	var p progress
	request, err := c.newRequest(p.trace(ctx), n, path, body, limit, token)
	if err != nil {
		return nil, nil, &noReply{reason: err.Error()}
	}
	var trusted *http.Transport
	if c.http.ca != nil {
		trusted = c.http.ca.current.Load()
	}
	response, err = c.http.Do(request)
	used := p.connection.Load()
	if err != nil {
		failure := c.explainFailure(err, &p)
		if failure.misconfigured && trusted != nil {
			if hasChanged, err := c.http.ca.reload(trusted); hasChanged {
				failure.reason, failure.misconfigured, failure.isRejected = "the CA file has just changed", false, false
			} else if err != nil {
				failure.reason += "; the CA file cannot be read again: " + err.Error()
			}
		}
		failure.wasReused = used != nil && used.Reused
		if failure.wasReused && !errors.Is(ctx.Err(), context.Canceled) {
			c.http.closeIdle() // The other old connections are probably dead too, and each would cost an attempt.
			n.hasSuspectConnection.Store(true)
		}
		return nil, nil, failure
	}
	discard = func() {
		// With HTTP/2, which the program's transport may use, responses cannot get out of step.
		if used != nil && response.ProtoMajor < 2 {
			used.Conn.Close()
		}
	}
	if nonce := response.Header[nonceHeader]; len(nonce) > 0 && nonce[0] != request.Header.Get(nonceHeader) {
		discard()
		response.Body.Close()
		return nil, nil, &noReply{reason: foreignReply, arrived: true}
	}
	c.noteLeader(n, response)
	return response, discard, nil
}

// explainFailure says why a request got no response, and whether the node may have received it.
func (c *Client) explainFailure(err error, p *progress) *noReply {
	var (
		withURL *url.Error
		network *net.OpError
	)
	if errors.As(err, &withURL) {
		err = withURL.Err
	}
	failure := noReplyFor(err)
	if p.connection.Load() != nil {
		// Even after a dial error: net/http may have sent the request on an old connection first.
		failure.arrived = true
	} else if p.hasAskedForConnection.Load() {
		failure.arrived = false
		// If a proxy refuses CONNECT, net/http returns only the text of its status.
		if c.hasProxy && !p.hasBegunTLS.Load() && !errors.As(err, &network) && !os.IsTimeout(err) {
			failure.reason = "the proxy refused CONNECT: " + failure.reason
			if err.Error() == http.StatusText(http.StatusProxyAuthRequired) {
				failure.reason, failure.misconfigured = proxyPasswordHint, true
			}
		}
	}
	return failure
}

const proxyPasswordHint = "the proxy requires a valid user and password (HTTP status 407); set them in Config.Proxy"

// send sends a request and reads the whole response, until ctx ends. It tells the node the limit, and never retries.
func (c *Client) send(ctx context.Context, n *node, r *request, body []byte, limit time.Duration, token string) (*reply, error) {
	response, discard, err := c.open(ctx, n, r.path, body, limit, token)
	if err != nil {
		return nil, err
	}
	defer response.Body.Close()
	if !r.isRenewal && r.wait == 0 {
		c.searchLeader(n, response)
	}
	answer, err := read(response)
	if err != nil || r.isAnsweredBy(answer) {
		return answer, err
	}
	discard() // The true answer may still arrive on this connection.
	if answer.isAnswer() || answer.Code != "" {
		return nil, &noReply{reason: foreignReply, arrived: true}
	}
	if answer.status == http.StatusProxyAuthRequired {
		// A faulty proxy may have passed the request on, and delivered the response to another one.
		return nil, &noReply{reason: proxyPasswordHint, arrived: true}
	}
	return answer, nil
}

func read(response *http.Response) (*reply, error) {
	text, err := io.ReadAll(io.LimitReader(response.Body, longestReply))
	if err != nil {
		return nil, &noReply{reason: noReplyFor(err).reason, arrived: true}
	}
	answer := &reply{status: response.StatusCode, text: text}
	if json.Unmarshal(text, answer) != nil {
		// The body is not a reply of Palisade. It may be the error page of a proxy.
		return &reply{status: response.StatusCode}, nil
	}
	return answer, nil
}

// noReplyFor turns a network error into a short reason why a node did not answer.
func noReplyFor(err error) *noReply {
	var (
		unknown  x509.UnknownAuthorityError
		hostname x509.HostnameError
		invalid  x509.CertificateInvalidError
		plain    tls.RecordHeaderError
		network  *net.OpError
	)
	arrived := !errors.As(err, &network) || network.Op != "dial"
	switch {
	case errors.As(err, &unknown):
		return &noReply{reason: "its certificate is not accepted: " + unknown.Error() +
			"; name the file with the CA that issued it: Config.CA", misconfigured: true, isRejected: true}
	case errors.As(err, &hostname):
		return &noReply{reason: "its certificate is not accepted: " + hostname.Error(), misconfigured: true, isRejected: true}
	case errors.As(err, &invalid):
		return &noReply{reason: "its certificate is not accepted: " + invalid.Error(), misconfigured: true, isRejected: true}
	case errors.As(err, &plain), strings.Contains(err.Error(), "HTTP response to HTTPS client"):
		return &noReply{reason: "it serves http, not https", misconfigured: true}
	case errors.Is(err, context.DeadlineExceeded), errors.Is(err, os.ErrDeadlineExceeded):
		return &noReply{reason: "no response in time", arrived: arrived}
	case errors.Is(err, io.EOF), errors.Is(err, io.ErrUnexpectedEOF):
		return &noReply{reason: "it closed the connection without a response", arrived: arrived}
	case network != nil && network.Op == "remote error" && strings.Contains(network.Error(), "certificate"):
		return &noReply{reason: "it requires a valid client certificate (" + network.Err.Error() +
			"); set Config.Certificate and Config.Key", arrived: arrived, isRejected: true}
	case network != nil && network.Op == "proxyconnect":
		return &noReply{reason: "cannot connect to the proxy: " + network.Err.Error()}
	case network != nil:
		return &noReply{reason: network.Op + ": " + network.Err.Error(), arrived: arrived}
	}
	return &noReply{reason: err.Error(), arrived: arrived}
}
