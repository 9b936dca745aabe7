package palisade

import (
	"bytes"
	"context"
	"crypto/tls"
	"crypto/x509"
	"encoding/json"
	"errors"
	"io"
	"net"
	"net/http"
	"os"
	"strconv"
	"strings"
	"time"
)

const longestReply = 16 << 20

// reply has the fields of all answers that this client reads.
type reply struct {
	Position     string
	Lease        string
	LeaseID      string `json:"lease_id"`
	RequestID    string `json:"request_id"`
	Granted      *bool
	Locks        []hold
	Holds        []hold
	TTLMS        int64 `json:"ttl_ms"`
	RemainingMS  int64 `json:"remaining_ms"`
	RenewAfterMS int64 `json:"renew_after_ms"`
	WasLive      *bool `json:"was_live"`
	Result       string
	Lock         string
	Token        int64
	Holders      []Holder
	Verdict      Verdict

	Code         string
	Title        string
	Detail       string
	Field        string
	Reason       string
	LeaseEnd     string `json:"lease_end"`
	Outcome      string
	Retryable    bool
	RetryAfterMS int64 `json:"retry_after_ms"`

	status int
	// When the attempt that got this reply was sent.
	sent time.Duration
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
}

func (e *noReply) Error() string { return e.reason }

// open sends a request, and returns as soon as the response begins. The request is a POST if it has a body. limit is
// how long the node may take.
func (c *Client) open(ctx context.Context, n *node, path string, body []byte, limit time.Duration, token string) (*http.Response, error) {
	method := http.MethodGet
	if body != nil {
		method = http.MethodPost
	}
	request, err := http.NewRequestWithContext(ctx, method, n.url+path, bytes.NewReader(body))
	if err != nil {
		return nil, &noReply{reason: err.Error()}
	}
	request.Header.Set("User-Agent", "palisade-go")
	// The node should answer shortly before this client hangs up.
	request.Header.Set("Palisade-Timeout-Ms", strconv.FormatInt(milliseconds(limit-minTime(limit/10, time.Second)), 10))
	if body != nil {
		request.Header.Set("Content-Type", "application/json")
	}
	if token != "" {
		request.Header.Set("Authorization", "Bearer "+token)
	}
	response, err := c.transport.RoundTrip(request)
	if err != nil {
		return nil, noReplyFor(err)
	}
	return response, nil
}

// send sends a request and reads the whole answer. Nothing here retries.
func (c *Client) send(ctx context.Context, n *node, r *request, body []byte, limit time.Duration, token string) (*reply, error) {
	if c.isWrapped {
		var cancel context.CancelFunc
		ctx, cancel = context.WithTimeout(ctx, limit)
		defer cancel()
	} else {
		ctx = deadlineContext{ctx, time.Now().Add(limit)}
	}
	response, err := c.open(ctx, n, r.path, body, limit, token)
	if err != nil {
		return nil, err
	}
	defer response.Body.Close()
	answer, err := read(response)
	if err != nil || r.isAnsweredBy(answer) {
		return answer, err
	}
	response.Close = true // The true answer may still arrive on this connection.
	if answer.isAnswer() || answer.Code != "" {
		return nil, &noReply{reason: "its reply belongs to another request", arrived: true}
	}
	return answer, nil
}

func read(response *http.Response) (*reply, error) {
	text, err := io.ReadAll(io.LimitReader(response.Body, longestReply))
	if err != nil {
		return nil, noReplyFor(err)
	}
	answer := &reply{status: response.StatusCode}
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
			"; name the file with the CA that issued it: Config.CA", misconfigured: true}
	case errors.As(err, &hostname):
		return &noReply{reason: "its certificate is not accepted: " + hostname.Error(), misconfigured: true}
	case errors.As(err, &invalid):
		return &noReply{reason: "its certificate is not accepted: " + invalid.Error(), misconfigured: true}
	case errors.As(err, &plain), strings.Contains(err.Error(), "HTTP response to HTTPS client"):
		return &noReply{reason: "it serves http, not https", misconfigured: true}
	case errors.Is(err, context.DeadlineExceeded), errors.Is(err, os.ErrDeadlineExceeded):
		return &noReply{reason: "no answer in time", arrived: arrived}
	case errors.Is(err, io.EOF), errors.Is(err, io.ErrUnexpectedEOF):
		return &noReply{reason: "it closed the connection without an answer", arrived: arrived}
	case network != nil:
		return &noReply{reason: network.Op + ": " + network.Err.Error(), arrived: arrived}
	}
	return &noReply{reason: err.Error(), arrived: arrived}
}
