package palisade

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"math/rand/v2"
	"net/http"
	"regexp"
	"slices"
	"strings"
	"sync"
	"time"
)

const (
	// How long the client waits for one node before it asks the next node. A round asks each node once. This time
	// doubles with each round, so that a busy machine makes the client slow, but causes no errors.
	attemptTime    = time.Second
	longestAttempt = 8 * time.Second
	firstPause     = 50 * time.Millisecond
	longestPause   = time.Second
	// If slowAnswers attempts of a call had at least attemptTime and still ended with deadline_exceeded, the cluster is
	// slow, rather than one node dead. Each further attempt of the call then gets at least slowAttempt. The first goes
	// to the node that has just answered, because another one may be silent.
	slowAnswers = 2
	slowAttempt = 3 * time.Second
	// The client does not retry if less time is left. The retry would most likely time out, and hide why the earlier
	// attempts failed.
	shortestRetry = 50 * time.Millisecond
	// The longest pause that a node can ask for.
	longestRetryAfter = 5 * time.Second
	// How long the client retries when nodes reject an access token from a file. This applies only if a node has served
	// the client before.
	rejectedTokenRetryTime = 30 * time.Second
	// The retry budget, which all calls of a client share. A call uses one retry after each round in which all nodes
	// failed. The budget holds up to maxRetryBurst retries, and refills at retriesPerSecond. So many calls that fail
	// together do not multiply the load on a cluster in trouble.
	maxRetryBurst    = 30
	retriesPerSecond = 10
	// How many requests may run at the same time, each on its own connection. Further requests wait in the client.
	// Urgent requests have as many turns again, and so have the reads of obstacles. Renewals, and requests that wait at a
	// node for a lock, do not count.
	maxRequests = 64
	// An acquire that may queue counts as waiting once it has had no response for this long.
	queuedAfter = 100 * time.Millisecond
	// A node uses all its time for a request that has queued. So it gets this much less than the attempt has.
	responseTime = attemptTime / 3
)

// request describes what Client.call sends. Client.call retries it on the cluster's nodes until there is an answer or
// the time is up. A retry carries the same ids, so it never has a second effect. Nothing else in this package retries.
type request struct {
	path string
	// The body of a POST, which is sent as JSON. If it is nil, the request is a GET.
	body any
	// If set, it is called once, when the request first gets its turn, and may still change the body.
	onFirstTurn func()
	// What a reply must be about.
	about subject
	// When to give up. Default: after the client's timeout, which begins when the request is sent.
	until time.Duration
	// When the most urgent lease of a renewal runs out of time. The backoff ends before it.
	urgent time.Duration
	// When the program's call began, if that was before this request. See isClosedSince.
	since time.Duration
	// How long one node may take in the first round. Default: attemptTime.
	attempt time.Duration
	// How long the request may wait at a node, in the queue of a lock.
	wait time.Duration
	// Set instead of wait for an acquire that may wait, until a node says that it does. Its attempts are short, so that a
	// node that hangs does not delay the grant of a free lock.
	mayQueue bool
	// Renewals and releases do not use the retry budget, because locks depend on them. Renewals also do not wait for
	// the client's other requests.
	isRenewal, isRelease bool
	// The read of an obstacle must not wait behind the acquires that it explains, nor delay a release.
	isObstacleRead bool
	// If set, it learns of each attempt that has failed or was rejected.
	onFailure func(failedAttempt)
}

// call is the state of a running request, across all its attempts.
type call struct {
	request
	client *Client
	json   []byte
	// When the first attempt was sent, or zero.
	began time.Duration
	// Why each node did not serve the request.
	failures []string
	// Whether the request may have had its effect.
	uncertain bool
	// Whether the last attempt failed on a connection that had been used before.
	wasReused bool
	// How many attempts count towards slowAnswers.
	tooSlow int
	// How many attempts have got no response in time.
	unanswered int
	// The number of the node that was asked last, and whether it also gets the next attempt.
	lastNode  int
	asksAgain bool
	// Whether any node has replied.
	replied bool
	// Whether the connection to a node is set up wrongly, so that this node will never reply.
	misconfigured bool
	token         rejections
	// Whether to send the access token that was accepted last, without reading its file.
	keepsToken bool
	// The last temporary rejection that applies to the whole cluster, such as an exceeded quota.
	rejection *reply

	answer *reply
	err    error
}

// call sends the request, with retries, and returns the answer. The answer may say that the request still waits in a
// queue. Every error is an *Error.
func (c *Client) call(ctx context.Context, r request) (*reply, error) {
	a := &call{request: r, client: c, failures: make([]string, len(c.nodes))}
	if a.attempt == 0 {
		a.attempt = attemptTime
	}
	began := now()
	if a.since == 0 {
		a.since = began
	}
	// A lease stays with the access token that works. While an issuer is down, nodes may not know its new key.
	a.keepsToken = r.isRenewal || r.isRelease || r.wait > 0 || r.path == "/v1/update"
	warnAt := began + c.timeout
	for round, pauseLimit := 0, firstPause; ; round, pauseLimit = round+1, min(2*pauseLimit, longestPause) {
		pause, isOver := a.askAll(ctx)
		if isOver {
			return a.answer, a.err
		}
		// Some rounds do not use the retry budget. A slow round causes little load. An old connection may just have
		// been closed. And a proxy may cut hundreds of waits at once, with the next holder among them.
		mayHaveWaited := r.wait > 0 || r.mayQueue && a.uncertain
		isFree := r.isRenewal || r.isRelease || now()-began >= attemptTime || a.wasReused || mayHaveWaited && round == 0
		if !isFree {
			pause = max(pause, c.budget.take())
		}
		left := a.until - now()
		if pause >= left {
			return nil, a.giveUp(nil)
		}
		if now() > warnAt {
			// Log in another goroutine, because a slow logger must not delay a renewal.
			go c.logDetail("still trying: " + describeFailures(c.nodes, a.failures))
			warnAt = forever
		}
		if urgentLeft := a.urgent - now(); urgentLeft > 0 {
			left = urgentLeft
		}
		// Leave at least half of the remaining time for the next round.
		jittered := rand.N(pauseLimit)
		if err := sleep(ctx, max(pause, min(jittered, left/2))); err != nil {
			return nil, a.giveUp(err)
		}
		began = now()
		// A single address may be a load balancer. Then a second short attempt is likely to reach another node.
		if round > 0 || len(c.nodes) > 1 {
			a.attempt = max(a.attempt, min(2*a.attempt, longestAttempt))
		}
	}
}

// askAll runs one round: it asks one node after another, without a pause. If isOver is false, the caller may start
// another round after the returned pause.
func (a *call) askAll(ctx context.Context) (pause time.Duration, isOver bool) {
	asked := make([]bool, len(a.client.nodes))
	for left := len(asked); left > 0; {
		if pause, isOver = a.askNextNode(ctx, asked); isOver || pause > 0 {
			return pause, isOver
		}
		if !a.asksAgain {
			left--
		}
	}
	if a.misconfigured && !a.replied && !a.uncertain {
		a.err = &Error{kind: ErrUnavailable, detail: describeFailures(a.client.nodes, a.failures), misconfigured: true}
	}
	return 0, a.err != nil
}

// askNextNode asks one of the nodes that have not been asked in this round.
func (a *call) askNextNode(ctx context.Context, asked []bool) (pause time.Duration, isOver bool) {
	c := a.client
	if a.wait == 0 && !a.isRenewal {
		turns := c.requests
		if a.isRelease || a.uncertain { // Behind new acquires, these would keep locks held in vain.
			turns = c.urgentRequests
		} else if a.isObstacleRead {
			turns = c.obstacleRequests
		}
		if a.err = a.takeTurn(ctx, turns); a.err != nil {
			return 0, true
		}
		defer a.keepTurn(turns)()
	}
	if a.began == 0 {
		if a.err = a.fixBody(); a.err != nil {
			return 0, true
		}
	}
	sent := now()
	if a.began == 0 {
		a.began = sent
		if a.until == 0 {
			a.until = sent + c.timeout
		}
	}
	left := a.until - sent
	isClosed := !a.isRenewal && c.isClosedSince(a.since)
	if left <= 0 || a.began != sent && (left < shortestRetry || isClosed) {
		a.err = a.giveUp(nil)
		return 0, true
	}
	if !a.asksAgain {
		a.lastNode = c.nextNode(asked)
	}
	number := a.lastNode
	asked[number], a.asksAgain = true, false
	n, bearer := c.nodes[number], c.bearer.choose(a.keepsToken)
	limit, localLimit := a.limits(left)
	waiting, end := ctx, func() {}
	if a.wait > 0 {
		waiting, end = n.beginWait(ctx)
	}
	waiting, cancel := context.WithTimeout(waiting, localLimit)
	answer, err := c.send(waiting, n, &a.request, a.json, limit, bearer)
	cancel()
	end()

	if err == nil && (answer.Code == "unauthenticated" || answer.Code == "issuer_unavailable") {
		a.keepsToken = false
	}
	var why string
	var noAnswer *noReply
	a.replied = a.replied || err == nil
	a.wasReused = errors.As(err, &noAnswer) && noAnswer.wasReused
	if noAnswer != nil {
		why = noAnswer.reason
		if now()-sent >= localLimit {
			a.unanswered++
		}
		a.uncertain = a.uncertain || noAnswer.arrived && a.json != nil
		a.misconfigured = a.misconfigured || noAnswer.misconfigured
	} else if answer.isAnswer() {
		n.recordSuccess()
		c.accepted.Store(true)
		if !a.keepsToken {
			c.bearer.accepted.Store(&bearer)
		}
		if answer.sent = sent; a.uncertain {
			answer.uncertainSince = a.began
		}
		a.answer = answer
		return 0, true
	} else if answer.status == http.StatusMisdirectedRequest {
		why = peerPortHint
	} else if answer.Code == "" {
		why = fmt.Sprintf("HTTP status %d, not from Palisade", answer.status)
		if c.hasProxy {
			why += ", but perhaps from the proxy"
		}
		a.uncertain = a.uncertain || a.json != nil
	} else if answer.Code == "unauthenticated" && c.mayAccept(&a.token, bearer) {
		why = refused(answer, false).Error()
		if c.bearer.current() == bearer { // Ignore the rejection if the access token has just been replaced.
			a.rejection = answer
		}
	} else if !answer.Retryable || answer.Code == "held_back" || a.mayQueue && slices.Contains(limitCodes, answer.Code) {
		// After held_back, Lock queues instead of retrying. After a limit, it tries without waiting.
		n.recordSuccess()
		a.reportFailure(refusedAttempt(n.url, answer))
		a.err = refused(answer, a.uncertain)
		return 0, true
	} else {
		why = refused(answer, false).Error()
		a.uncertain = a.uncertain || answer.Outcome == "unknown" && a.json != nil
		switch answer.Code {
		case "quota_exceeded", "limit_reached", "disk_full":
			a.rejection = answer
		case "deadline_exceeded":
			if localLimit >= attemptTime {
				a.tooSlow++
				a.asksAgain = a.tooSlow == slowAnswers
			}
		}
		// If this node knows no leader or was too slow, ask the next node at once. After other errors, pause: if one
		// node is overloaded, the other nodes are overloaded too.
		if answer.Code != "no_leader" && answer.Code != "deadline_exceeded" {
			pause = max(answer.retryAfter(), 1)
		}
	}
	if ctx.Err() != nil {
		a.err = a.giveUp(ctx.Err())
		return 0, true
	}
	// An attempt has been failing since its response was due.
	c.noteFailure(min(sent+a.wait, now()))
	if localLimit >= attemptTime || a.failures[number] == "" {
		// Do not overwrite an earlier reason with that of a short attempt, which says less about the node.
		a.failures[number] = why
	}
	a.reportFailure(failedAttempt{n.url, why, noAnswer != nil && noAnswer.isRejected || err == nil && answer.rejectsCredential()})
	if pause == 0 {
		n.recordFailure()
	}
	return pause, false
}

func (a *call) reportFailure(failure failedAttempt) {
	if a.onFailure != nil {
		a.onFailure(failure)
	}
}

// retryAfter returns the pause that a node asks for, within a limit.
func (r *reply) retryAfter() time.Duration {
	return min(time.Duration(r.RetryAfterMS)*time.Millisecond, longestRetryAfter)
}

// fixBody encodes the body that all attempts send.
func (a *call) fixBody() (err error) {
	if a.onFirstTurn != nil {
		a.onFirstTurn()
	}
	if a.body == nil {
		return nil
	}
	if a.json, err = json.Marshal(a.body); err != nil {
		return &Error{kind: ErrRefused, detail: "the request cannot be sent", cause: err}
	}
	return nil
}

// takeTurn waits until the call may send a request. After an error, it has no turn.
func (a *call) takeTurn(ctx context.Context, turns chan struct{}) error {
	select {
	case turns <- struct{}{}:
		return nil // Without reading the clock, which is a system call.
	default:
	}
	queued := now()
	select {
	case turns <- struct{}{}:
	case <-ctx.Done():
		return a.giveUp(ctx.Err())
	}
	// The wait for a turn does not count against the timeout, unless the cluster has been failing all that time.
	// A release then still gets the rest of its own time, which can be longer.
	waited := now() - queued
	isDown := waited > a.client.timeout && a.client.hasFailedFor(a.client.timeout)
	if isDown && !a.isRelease {
		<-turns
		return a.giveUp(nil)
	}
	if !isDown && a.until != 0 {
		a.until += waited
	}
	return nil
}

// keepTurn returns the function that gives the call's turn back. A request that queues gives it back earlier.
func (a *call) keepTurn(turns chan struct{}) func() {
	giveBack := func() { <-turns }
	if !a.mayQueue {
		return giveBack
	}
	timer := time.AfterFunc(queuedAfter, giveBack)
	return func() {
		if timer.Stop() {
			giveBack()
		}
	}
}

// limits returns how long the node may take for the next attempt, and how long the client waits for it.
func (a *call) limits(left time.Duration) (node, local time.Duration) {
	attempt := a.attempt
	if a.tooSlow >= slowAnswers {
		attempt = max(attempt, slowAttempt)
	}
	node = min(attempt+a.wait, left)
	switch {
	case a.mayQueue:
		// A longer attempt does not help on a slow network, because the node then keeps the request for longer too.
		local = min(attempt+2*responseTime*time.Duration(a.unanswered)+a.client.slack.get(), left)
		return min(node, max(local-responseTime, local/2)), local
	case a.wait > 0:
		// A wait lasts half of the TTL, and slack extends it to at most three quarters.
		return node, max(node, min(node+a.client.slack.get(), a.wait*3/2, left))
	}
	return node, node
}

func (a *call) giveUp(cause error) error {
	if errors.Is(cause, context.Canceled) {
		return &Error{detail: "the request was abandoned", cause: cause, uncertain: a.uncertain}
	}
	if a.rejection != nil && !a.uncertain {
		return refused(a.rejection, false)
	}
	return &Error{kind: ErrUnavailable, detail: describeFailures(a.client.nodes, a.failures), cause: cause, uncertain: a.uncertain}
}

// rejections counts how often the access token of a call was rejected.
type rejections struct {
	count int
	since time.Duration
}

// mayAccept counts a rejection of the access token. It reports whether another node, or the same node later, may accept
// the request. This can happen while an access token is replaced, because the nodes and the client's file do not change
// at the same moment.
func (c *Client) mayAccept(r *rejections, token string) bool {
	if r.count++; r.count == 1 {
		r.since = now()
	}
	mayBeRotating := c.bearer.file != "" && c.accepted.Load() && now() < r.since+rejectedTokenRetryTime
	return r.count < len(c.nodes) || mayBeRotating || c.bearer.current() != token
}

func refused(answer *reply, uncertain bool) *Error {
	detail := answer.Detail
	if detail == "" {
		detail = answer.Title
	}
	return &Error{kind: ErrRefused, Code: answer.Code, detail: detail, uncertain: uncertain, problem: answer}
}

const peerPortHint = "this is a peer port; clients use another one, by default from 7101 on"

var otherPorts = regexp.MustCompile(`:7[23]0[123]$`)

// describeFailures returns a message that says why each node did not serve a request.
func describeFailures(nodes []*node, failures []string) string {
	var reasons []string
	hint := ""
	for number, why := range failures {
		if why != "" {
			reasons = append(reasons, nodes[number].url+": "+why)
			if why != peerPortHint && otherPorts.MatchString(nodes[number].url) {
				hint = "; clients use the ports from 7101 on, not those from 7201 or 7301 on"
			}
		}
	}
	if reasons == nil {
		return "no node could serve the request in time"
	}
	return "no node could serve the request in time (" + strings.Join(reasons, "; ") + hint + ")"
}

// budget limits how often a client retries requests.
type budget struct {
	mutex      sync.Mutex
	left       float64
	refilledAt time.Duration
}

// take removes one retry from the budget, and returns how long the caller must wait before this retry.
func (b *budget) take() time.Duration {
	b.mutex.Lock()
	defer b.mutex.Unlock()
	t := now()
	b.left += (t - b.refilledAt).Seconds() * retriesPerSecond
	if b.left > maxRetryBurst {
		b.left = maxRetryBurst
	}
	b.left--
	b.refilledAt = t
	return max(time.Duration(-b.left/retriesPerSecond*float64(time.Second)), 0)
}

// sleep waits for d. If ctx ends earlier, sleep returns the error of ctx.
func sleep(ctx context.Context, d time.Duration) error {
	if d <= 0 {
		return ctx.Err()
	}
	timer := time.NewTimer(d)
	defer timer.Stop()
	select {
	case <-timer.C:
		return nil
	case <-ctx.Done():
		return ctx.Err()
	}
}
