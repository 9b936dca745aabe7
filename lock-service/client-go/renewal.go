package palisade

import (
	"context"
	"errors"
	"sync/atomic"
	"time"
)

// How long a lease waits after a renewal has failed early.
const renewalPause = 500 * time.Millisecond

// renewal is one request that renews one or several leases.
type renewal struct {
	client  *Client
	ctx     context.Context
	cancel  context.CancelFunc
	request request
	leases  []*lease
	// The result of countFullRequests, for this request and those that are sent with it.
	fullRequests int
	// How many leases still want the answer. Until send, it is one more, so that the request is not cancelled early.
	users atomic.Int32
}

func newRenewal(ctx context.Context, c *Client, fullRequests int) *renewal {
	r := &renewal{client: c, fullRequests: fullRequests}
	r.request = request{path: "/v1/renew", urgent: forever, isRenewal: true, onFailure: r.noteFailure}
	r.ctx, r.cancel = context.WithCancel(ctx)
	r.users.Store(1)
	return r
}

// add puts the lease into the request. The caller must hold l.mutex.
func (r *renewal) add(l *lease) {
	l.renewal, l.diagnosis.hasAttempted = r, true
	r.users.Add(1)
	r.leases = append(r.leases, l)
	r.request.about.renewed = append(r.request.about.renewed, renewedLease{id: l.id, after: l.position})
	limit := l.renewalTimeLimit()
	// The request runs until the latest limit, so that no lease cuts off the others.
	r.request.urgent, r.request.until = min(r.request.urgent, limit), max(r.request.until, limit)
}

// noteFailure keeps the reason for the message of a loss, which can come before the request gives up.
func (r *renewal) noteFailure(failure failedAttempt) {
	t := now()
	for _, l := range r.leases {
		l.mutex.Lock()
		if l.renewal == r {
			l.diagnosis.record(failure, l.deadline-t)
		}
		l.mutex.Unlock()
	}
}

// renewalAttempt returns how long one node may take in the first round. Full requests that run together share the CPU,
// so each takes longer. A client that gave up on them would only repeat its work. But half of the time stays for
// another node.
func renewalAttempt(fullRequests int, ttl, timeLeft time.Duration) time.Duration {
	alone := min(attemptTime, ttl/6)
	return max(alone, min(alone*time.Duration(fullRequests), min(ttl/3, timeLeft/2)))
}

// leave cancels the request if nobody wants its answer any more.
func (r *renewal) leave() {
	if r.users.Add(-1) == 0 {
		r.cancel()
	}
}

// send sends the request, with retries, and gives each lease its result.
func (r *renewal) send() {
	if r.leave(); len(r.leases) == 0 {
		return
	}
	results, err := r.call()
	// If the request has used up its time, the leases that still wait for their locks are due again at once.
	retryAt := min(now()+renewalPause, r.request.until)
	for i, l := range r.leases {
		l.mutex.Lock()
		// A lease has left if it was released or lost, or got its grant. A renewal says nothing about a later grant.
		if l.renewal == r {
			l.leaveRenewal()
			if err != nil {
				l.noteFailure(err, retryAt)
			} else {
				if problem := results[i].Problem; problem != nil && len(r.leases) > 1 {
					l.diagnosis.record(refusedAttempt("", problem), l.deadline-now())
				}
				l.noteResult(results[i], retryAt)
			}
			l.schedule()
		}
		l.mutex.Unlock()
	}
}

// call returns a result for each lease, or an error that says nothing about any of them.
func (r *renewal) call() ([]leaseResult, error) {
	secrets, shortestTTL := make([]string, len(r.leases)), forever
	for i, l := range r.leases {
		secrets[i], shortestTTL = l.secret(), min(shortestTTL, l.order.ttl)
	}
	r.request.attempt = renewalAttempt(r.fullRequests, shortestTTL, r.request.urgent-now())
	r.request.body = map[string][]string{"leases": secrets}
	if len(secrets) == 1 {
		r.request.body, r.request.about.lease = map[string]string{"lease": secrets[0]}, secrets[0]
	}
	answer, err := r.client.call(r.ctx, r.request)
	var refusal *Error
	if len(secrets) == 1 && errors.As(err, &refusal) && refusal.problem != nil {
		answer, err = refusal.problem, nil
	}
	if err != nil {
		return nil, err
	}
	return answer.leaseResults(), nil
}
