// Package palisade is the client of Palisade, the distributed lock service.
//
//	client, err := palisade.New(palisade.Config{Endpoints: []string{"http://127.0.0.1:7101"}})
//	...
//	defer client.Close()
//	lock, err := client.Lock(ctx, "invoices")
//	if err != nil {
//		return err
//	}
//	defer lock.Unlock(ctx)
//	work(lock.Context(), lock.Token())
//
// The client renews the lock in the background. The lock's context ends when the lock is lost, before anybody else can
// get the lock. But a process can be paused between a check and its next write. So pass the fencing token to the
// resource that you write to, such as a database. The resource should refuse a fencing token if it has already seen a
// larger one.
package palisade

import (
	"context"
	"errors"
	"fmt"
	"log"
	"math/rand/v2"
	"net/http"
	"net/url"
	"os"
	"strconv"
	"sync"
	"sync/atomic"
	"time"

	"example.invalid/palisade/lock-service/client-go/internal/fakelink"
)

// Config says how to reach a cluster. Without Endpoints, the client uses the cluster that environment variables name,
// or that `palisade login` has stored. It then also takes the CA and the access token from there, unless you set them
// here.
type Config struct {
	// Endpoints are nodes of one cluster, as http://HOST:PORT or https://HOST:PORT. Any node answers any request, so
	// name several nodes. One string may name several nodes, separated by commas. The default port is 7101, or 443
	// after https://. Without a scheme, the client uses https if it has a CA, and otherwise http. But it sends an access
	// token to another machine unencrypted only if you write http://.
	Endpoints []string
	// CA is a PEM file with the CAs to trust for https, instead of those of the machine. The client reads it again if
	// it cannot verify a node's certificate.
	CA string
	// Token is the access token, for clusters that need one.
	Token string
	// TokenFile is a file that contains the access token. Use it instead of Token. The file can be replaced at any
	// time.
	TokenFile string
	// Owner is a text that shows people who holds the locks. Default: host and process id.
	Owner string
	// Timeout is how long a call may take without an answer, retries included. Default: 5 s.
	Timeout time.Duration
	// ErrorLog gets a line for each lost or leaked lock, for each error that no call returns, and for retries in an outage.
	// Default: the standard logger, without repeated lines about an outage.
	ErrorLog *log.Logger
	// Log is an alternative to ErrorLog for other types of loggers. It takes a function like log.Print.
	Log func(...any)
	// Transport lets you wrap the client's HTTP transport, for example with OpenTelemetry's otelhttp:
	//
	//	func(base http.RoundTripper) http.RoundTripper { return otelhttp.NewTransport(base) }
	//
	// Each request carries the context of your call, except for requests that the client sends in the background.
	Transport func(http.RoundTripper) http.RoundTripper
	// HTTPClient sends the requests, instead of the client's own transport. Only its Transport and Jar are used. It
	// must not limit its connections, because each wait needs one. It excludes CA, Certificate, Key and Proxy.
	// It should use HTTP/1.1, and call SetLinger(0) on its connections, so that no abandoned request arrives later.
	HTTPClient *http.Client
	// Proxy is an HTTP proxy for all requests, as http://HOST:PORT or http://USER:PASSWORD@HOST:PORT. Default: none,
	// whatever HTTP_PROXY says.
	Proxy string
	// Certificate and Key are PEM files with a client certificate and its private key, for a gateway that wants them.
	// Leave out Key if the first file contains the key.
	Certificate string
	Key         string
	// Headers are sent with every request.
	Headers http.Header
	// PathPrefix is the path under which a gateway serves the API, such as /locks.
	PathPrefix string
	// Observer is told about each wait, grant, release and loss, for example for metrics. It gets the context of the
	// call that asked for the lock, which may have ended. Many goroutines call it at the same time.
	Observer func(context.Context, Observation)
	// WaitContext is called before each wait for a lock, and returns a context that is derived from its argument. The
	// requests of the wait and the Observer get this context. The package palisadeotel uses it for spans.
	WaitContext func(context.Context) context.Context
}

// Client is a client of one cluster. Make one for the whole process.
type Client struct {
	nodes       []*node
	http        *httpClient
	hasProxy    bool
	newHeaders  func() http.Header // A function, so that fmt cannot print credentials.
	pathPrefix  string
	bearer      *bearer
	owner       string
	timeout     time.Duration
	warn        func(...any)
	logDetail   func(...any)
	observer    func(context.Context, Observation)
	waitContext func(context.Context) context.Context
	// It is nil unless the client belongs to a fake cluster.
	fake   fakelink.Cluster
	leader leader
	slack  slack
	budget budget
	// Semaphores, each with room for maxRequests.
	requests, urgentRequests, obstacleRequests chan struct{}
	// The running *obstacleRead of each lock name.
	obstacleReads sync.Map
	renewer       *renewer
	// Whether any node has ever served a request.
	accepted atomic.Bool
	// When Close has last returned. The program may use the client again afterwards.
	closedAt atomic.Int64
	// When a node last served a revocation or a cancellation.
	releasedAt atomic.Int64
	// The time of the first failure since a node last served a request. It is forever if there is none, and zero at first.
	failingSince atomic.Int64
	// When the client noticed that failure, which is much later if the process was paused. It is zero if there is none.
	failureNoticedAt atomic.Int64

	mutex sync.Mutex
	// How many goroutines are freeing locks in the background.
	cleanUps int
	// The same count for each lock name.
	freeing map[string]int
	// Wakes Close whenever one of these goroutines ends.
	cleaned *sync.Cond
}

// New makes a client. It sends nothing yet.
func New(config Config) (*Client, error) {
	if err := config.checkHTTPClient(); err != nil {
		return nil, err
	}
	var saved login
	if len(config.Endpoints) == 0 {
		var err error
		if saved, err = config.fillFromEnvironment(); err != nil {
			return nil, err
		}
	}
	bearer, err := newBearer(config.Token, config.TokenFile)
	if err != nil {
		return nil, err
	}
	headers, err := parseHeaders(config.Headers, bearer.current() != "")
	if err != nil {
		return nil, err
	}
	nodes, err := newNodes(config.Endpoints, schemeRule{
		hasCA: config.CA != "", hasProxy: config.Proxy != "", saved: saved.endpoints,
		hasCredentials: bearer.current() != "" || len(headers.Values("Authorization")) > 0,
	})
	if err != nil {
		return nil, err
	}
	httpClient, err := newHTTPClient(config, saved.ca, nodes)
	if err != nil {
		return nil, err
	}
	pathPrefix, err := parsePathPrefix(config.PathPrefix)
	if err != nil {
		return nil, err
	}
	if config.Timeout < 0 {
		return nil, errors.New("the Timeout is negative")
	}
	c := &Client{
		nodes:       nodes,
		http:        httpClient,
		hasProxy:    config.Proxy != "",
		newHeaders:  headers.Clone,
		pathPrefix:  pathPrefix,
		observer:    config.Observer,
		waitContext: config.WaitContext,
		bearer:      bearer,
		owner:       config.Owner,
		timeout:     config.Timeout,
		budget:      budget{left: maxRetryBurst, refilledAt: now()},
		requests:    make(chan struct{}, maxRequests),
		freeing:     make(map[string]int),
	}
	c.urgentRequests = make(chan struct{}, maxRequests)
	c.obstacleRequests = make(chan struct{}, maxRequests)
	c.cleaned = sync.NewCond(&c.mutex)
	c.renewer = newRenewer(c)
	c.leader.preferred.Store(nodes[rand.N(len(nodes))])
	c.leader.searching, c.leader.stopSearching = context.WithCancel(context.Background())
	if config.HTTPClient != nil {
		c.fake, _ = config.HTTPClient.Transport.(fakelink.Cluster)
	}
	if c.timeout == 0 {
		c.timeout = 5 * time.Second
	}
	if c.owner == "" {
		host, _ := os.Hostname()
		c.owner = fmt.Sprintf("%s:%d", host, os.Getpid())
	}
	if config.ErrorLog != nil {
		config.Log = config.ErrorLog.Print
	}
	c.setLogger(config.Log)
	if limitsConnections(config.HTTPClient) {
		c.warn("the HTTPClient has MaxConnsPerHost. Each wait needs a connection, so waits can block renewals")
	}
	for number, node := range nodes {
		node.client, node.number = c, number
	}
	return c, nil
}

// Close waits until the client has finished freeing locks in the background, for example after a loss or a cancelled
// Lock. It gives up once the cluster has confirmed no release for Config.Timeout. Call it before the program ends. It does
// not unlock the locks that you still hold.
//
// During an outage, calls that still run then return ErrUnavailable. Otherwise they continue, also through later outages.
func (c *Client) Close() {
	c.leader.stopSearching()
	if left := c.waitForCleanUps(); left > 0 {
		c.warn("closed while locks are still being released; those that are not become free after their TTL: ", left)
	}
	c.closedAt.Store(int64(now()))
	c.http.closeIdle()
}

// waitForCleanUps waits for as long as releases make progress, and returns how many clean-ups are left.
func (c *Client) waitForCleanUps() int {
	began := now()
	c.mutex.Lock()
	defer c.mutex.Unlock()
	for c.cleanUps > 0 {
		left := max(began, time.Duration(c.releasedAt.Load())) + c.timeout - now()
		if left <= 0 {
			break
		}
		timer := time.AfterFunc(left, func() {
			c.mutex.Lock() // Otherwise, the timer could fire before Wait has begun.
			defer c.mutex.Unlock()
			c.cleaned.Broadcast()
		})
		c.cleaned.Wait()
		timer.Stop()
	}
	return c.cleanUps
}

// isClosedSince reports whether Close was called after t, and during the current outage.
func (c *Client) isClosedSince(t time.Duration) bool {
	closedAt := c.closedAt.Load()
	return closedAt > int64(t) && closedAt >= c.failingSince.Load()
}

func (c *Client) noteServed() {
	c.failingSince.Store(int64(forever))
	c.failureNoticedAt.Store(0)
}

func (c *Client) noteFailure(at time.Duration) {
	c.failingSince.CompareAndSwap(int64(forever), int64(at))
	c.failureNoticedAt.CompareAndSwap(0, int64(now()))
}

// hasFailedFor reports whether a request failed more than d ago, and no node has served one since.
func (c *Client) hasFailedFor(d time.Duration) bool {
	noticedAt := time.Duration(c.failureNoticedAt.Load())
	return noticedAt != 0 && now()-noticedAt > d
}

// cleanUp runs work, which frees these locks, in another goroutine. Close waits for this goroutine. work must have a
// deadline.
func (c *Client) cleanUp(locks []*lockOrder, work func()) {
	count := func(change int) {
		c.mutex.Lock()
		defer c.mutex.Unlock()
		c.cleanUps += change
		for _, lock := range locks {
			if c.freeing[lock.Name] += change; c.freeing[lock.Name] == 0 {
				delete(c.freeing, lock.Name)
			}
		}
	}
	count(1)
	go func() {
		work()
		count(-1)
		c.cleaned.Broadcast()
	}()
}

// isFreeing reports whether one of these locks is being freed in the background.
func (c *Client) isFreeing(locks []*lockOrder) bool {
	c.mutex.Lock()
	defer c.mutex.Unlock()
	for _, lock := range locks {
		if c.freeing[lock.Name] > 0 {
			return true
		}
	}
	return false
}

// Holder is somebody who holds a lock.
type Holder struct {
	Owner string
	Value string
	Token int64
	// Mode is "exclusive", "shared" or "permits".
	Mode string
	// LeaseID identifies the holder's lease. An administrator can use it to end the lease.
	LeaseID string `json:"lease_id"`
	// AgeMS is the time since the grant. RemainingMS is the time until the TTL ends. Both are in milliseconds.
	AgeMS       int64 `json:"age_ms"`
	RemainingMS int64 `json:"remaining_ms"`
}

// Holders returns who holds the lock now. If the lock is used with [Client.Lead], its holder is the leader.
func (c *Client) Holders(ctx context.Context, name string) ([]Holder, error) {
	answer, err := c.call(ctx, viewRequest(name))
	if err != nil {
		return nil, err
	}
	return answer.Holders, nil
}

func viewRequest(name string) request {
	return request{path: "/v1/locks?" + url.Values{"name": {name}}.Encode(), about: subject{lock: name}}
}

// Verdict is what the cluster knows about a fencing token.
type Verdict string

// What Fence returns.
const (
	// Current means that the lock was held with this fencing token a moment ago.
	Current Verdict = "current"
	// Superseded means that the lock was released or lost, even if nobody has acquired it since. This is final.
	Superseded Verdict = "superseded"
	// Unknown means that the fencing token is larger than any that the cluster has issued.
	Unknown Verdict = "unknown"
)

// Fence checks whether the lock is still held with this fencing token.
func (c *Client) Fence(ctx context.Context, name string, token int64) (Verdict, error) {
	query := url.Values{"lock": {name}, "token": {strconv.FormatInt(token, 10)}}
	answer, err := c.call(ctx, request{path: "/v1/fence?" + query.Encode(), about: subject{lock: name, token: token}})
	if err != nil {
		return "", err
	}
	return answer.Verdict, nil
}
