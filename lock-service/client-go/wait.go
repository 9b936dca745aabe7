package palisade

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"runtime"
	"strings"
	"time"
)

const (
	// The longest time that the cluster lets a request wait in a queue. After this time, the client queues again.
	longestWait = 24 * time.Hour
	// The longest time that one HTTP request waits at a node. A longer wait consists of several HTTP requests.
	longestPoll = 50 * time.Second
	// If a wait ends early, the client queues again only if at least this much time is left.
	shortestNewWait = time.Second
)

// limitCodes reject a wait if its queue is full, and any request at other limits.
var limitCodes = []string{"limit_reached", "quota_exceeded"}

// outage is what a wait remembers of its earlier attempts.
type outage struct {
	hasBegun bool
	// The lease of a request that was given up and may still be granted, or nil. Its cancel in the background is tried for
	// only one TTL, and the outage may be longer.
	abandoned *lease
}

// wait tries to get the locks until ctx ends or the time is up. The context of the Lock is derived from parent.
func (c *Client) wait(ctx, parent context.Context, o *order) (*Lock, error) {
	until := forever
	if o.wait < forever {
		until = now() + o.wait
	}
	// An earlier call whose context has ended may have acquired these locks, which the client now frees in the
	// background. Let that finish first. Otherwise, a request that does not wait would find the locks held.
	for o.wait == 0 && c.isFreeing(o.Locks) && now() < until+releaseTimeout {
		if sleep(ctx, time.Millisecond) != nil {
			break
		}
	}
	// A caller that may be in its own way first tries without waiting.
	queue := o.wait > 0 && !c.mayBlockItself(ctx, o)
	obstacle := c.watchObstacle(ctx, o.Locks[0].Name)
	defer obstacle.stop()
	var past outage
	// When a queue that was full may be tried again.
	var queueAt time.Duration
	for {
		lock, err := c.acquire(ctx, parent, *o, until, queue, &past)
		if err == nil {
			return lock, nil
		}
		timeLeft := until - now()
		refusal, _ := errors.AsType[*Error](err)
		switch {
		case ctx.Err() != nil:
			return nil, o.explainEnd(ctx, err, obstacle.refusal.Load())
		case hasCode(err, "lock_held", "held_back") && !queue && timeLeft > 0:
			if err := c.checkSelfDeadlock(ctx, o, err); err != nil {
				return nil, err
			}
			if pause := min(queueAt-now(), timeLeft); pause > 0 && sleep(ctx, pause) != nil {
				return nil, o.explainEnd(ctx, &Error{detail: "waiting for " + o.names(), cause: ctx.Err()}, refusal)
			}
			queue = now() < until
			continue
		case refusal != nil && isWaitOver(refusal) && timeLeft >= shortestNewWait:
			// The wait ended early, because of an outage or because the cluster's settings limit the length of a wait.
		case queue && refusal != nil && hidesObstacle(refusal):
			queue, queueAt = false, now()+max(refusal.problem.retryAfter(), rand.N(time.Second))
			continue
		case o.throughOutages && timeLeft > 0 && c.isOutage(refusal) && !c.isClosedSince(o.since):
			c.logRepeated(!past.hasBegun, "still trying: ", err)
			past.hasBegun = true
		default:
			return nil, o.explain(err)
		}
		if err := sleep(ctx, min(rand.N(time.Second), timeLeft)); err != nil {
			if errors.Is(refusal, ErrUnavailable) && errors.Is(err, context.DeadlineExceeded) {
				refusal.cause = err
				return nil, refusal
			}
			return nil, &Error{detail: "waiting for " + o.names(), cause: err}
		}
	}
}

// isWaitOver reports whether a request has left the queue without being refused, so that it may queue again. It returns
// false if an administrator ended the lease.
func isWaitOver(err *Error) bool {
	return hasCode(err, "lease_ended", "lease_not_found", "grant_ended", "wait_timeout") &&
		err.problem.LeaseEnd != "lease_revoked_by_id"
}

// hidesObstacle reports whether a wait has ended without saying if, or why, the lock is not free. A try without waiting
// then tells a full queue from other limits, and a held lock from the wait after a restore.
func hidesObstacle(err *Error) bool {
	return hasCode(err, limitCodes...) || isWaitOver(err) && !hasCode(err, "wait_timeout")
}

// isAfterRestore reports whether err says that the cluster grants no locks yet, because it was restored from a backup.
func isAfterRestore(err error) bool {
	e, found := errors.AsType[*Error](err)
	return found && e.problem != nil && (e.Code == "held_back" || e.problem.Reason == "restored")
}

// isOutage reports whether the same request may succeed later. A wrong setup, such as an untrusted certificate, counts
// as an outage only if a node has served this client before.
func (c *Client) isOutage(err *Error) bool {
	if err.problem != nil {
		return err.problem.Retryable
	}
	return errors.Is(err, ErrUnavailable) && (!err.misconfigured || c.accepted.Load())
}

// acquire makes one attempt to get the locks, with a new lease. If queue is true, its first request waits in the queue.
// That request also creates the lease, which the node renews while the client is connected. Only a lease with metadata
// is created first and renewed by the client, because an acquire request has no field for them.
func (c *Client) acquire(
	ctx, parent context.Context, o order, until time.Duration, queue bool, past *outage,
) (lock *Lock, err error) {
	// How long to try until a node responds. In an outage, the call does not overrun its limit again and again.
	timeout := c.timeout
	if past.hasBegun {
		timeout = min(timeout, max(until-now(), attemptTime))
	}
	// Otherwise, the recovered cluster could grant the old request, and the new one would wait behind it.
	if old := past.abandoned; old != nil {
		if err := old.revoke(ctx, old.order.RequestID, o.since, timeout); err != nil {
			return nil, err
		}
		past.abandoned = nil
	}
	lease := c.newLease(&o)
	o.Lease, o.RequestID = lease.secret(), newID()
	if o.follower != nil {
		o.follower.add(lease)
	}
	undecidedID, isQueued := "", false
	defer func() {
		failure, hasFailed := errors.AsType[*Error](err)
		if !hasFailed {
			return
		}
		lease.markReleased()
		mayBeGranted := failure.uncertain || isQueued && !isWaitOver(failure)
		if mayBeGranted || len(o.metadata) > 0 {
			lease.revokeInBackground(undecidedID)
		}
		// After a limit, the next try must not mistake this request's grant for another holder.
		if mayBeGranted && undecidedID != "" && (errors.Is(err, ErrUnavailable) || hasCode(err, limitCodes...)) {
			past.abandoned = lease
		}
	}()
	if len(o.metadata) > 0 {
		body := map[string]any{"lease": o.Lease, "ttl_ms": o.TTLMS, "owner": o.Owner, "metadata": o.metadata}
		create := request{path: "/v1/leases", body: body, about: subject{lease: o.Lease}, since: o.since, until: now() + timeout}
		answer, err := c.call(ctx, create)
		if err != nil {
			return nil, err
		}
		lease.startRenewals(answer)
	}
	about := subject{lease: o.Lease, requestID: o.RequestID, locks: o.Locks, isOneOf: o.hasOr, isOnce: o.Once != ""}
	call := request{path: "/v1/acquire", about: about, since: o.since, until: now() + timeout, mayQueue: queue}
	if o.isJob {
		call.path = "/v1/start"
	}
	body := o.body()
	var wait time.Duration
	if queue {
		// In a burst, much of the wait may pass before the request has its turn.
		call.onFirstTurn = func() {
			wait = min(max(until-now(), time.Millisecond), longestWait)
			body.WaitMS = milliseconds(wait)
		}
	}
	call.body, undecidedID = &body, o.RequestID
	answer, err := c.call(ctx, call)
	call.onFirstTurn = nil // Each poll must have the same body.
	var uncertainSince time.Duration
	for err == nil && !*answer.Granted {
		uncertainSince = cmp.Or(uncertainSince, answer.uncertainSince)
		if !isQueued {
			// The cluster counts the wait from the first request, which may have waited for its turn in the client.
			isQueued, call.mayQueue, call.until = true, false, max(until, answer.sent+wait)+c.timeout
			// Keep each HTTP request short. If a node grants the lock and then hangs, the client must learn of the grant
			// soon.
			call.wait = min(wait, o.ttl/2, longestPoll)
		}
		answer, err = c.call(ctx, call)
	}
	if err != nil {
		return nil, err
	}
	// A faulty proxy can deliver a lost response to any later request, and so shift all responses after it.
	answer.sent = cmp.Or(uncertainSince, answer.uncertainSince, answer.sent)
	if o.hasOr {
		// The lease shares o, and may be renewing.
		lease.mutex.Lock()
		o.Locks = []*lockOrder{{Name: answer.Locks[0].Lock}}
		lease.mutex.Unlock()
	}
	held, endContext := context.WithCancelCause(parent)
	if err := lease.markHeld(ctx, answer, endContext); err != nil {
		endContext(nil)
		return nil, err
	}
	if c.fake != nil {
		c.fake.NoteHeld(lease.secret(), func() { lease.lose("its lease expired or was revoked") })
	}
	lock = &Lock{
		lease: lease, ctx: &lockContext{held, lease}, tokens: tokensOf(answer.Locks), first: o.Locks[0].Name,
		updating: make(chan struct{}, 1), valuePosition: answer.Position,
		attempt: answer.Attempt, previousAttempt: answer.PreviousAttempt,
	}
	lock.leakWarning = runtime.AddCleanup(lock, warnOfLeak, lease)
	return lock, nil
}

// explainEnd returns the error of a wait whose context has ended. blocked is why the lock was last not free, or nil.
func (o *order) explainEnd(ctx context.Context, err error, blocked *Error) error {
	// A response can arrive just as ctx is done. Then that counts.
	if blocked != nil && errors.Is(err, context.DeadlineExceeded) {
		err = blocked
	}
	err = o.explain(err)
	if busy, found := errors.AsType[*Error](err); found && (errors.Is(err, ErrHeld) || isAfterRestore(err)) {
		busy.cause = ctx.Err()
	}
	return err
}

// explain rewrites an error of the HTTP API so that it uses the terms of this client.
func (o *order) explain(err error) error {
	var e *Error
	if !errors.As(err, &e) || e.problem == nil {
		return err
	}
	reason, _, _ := strings.Cut(e.detail, ";")
	switch {
	case isAfterRestore(e):
		// Nobody holds the lock. A program that skips its work on ErrHeld would skip it on every machine.
		return &Error{kind: ErrUnavailable, Code: e.Code, detail: reason, problem: e.problem}
	case hasCode(e, "lock_held"):
		return &Error{kind: ErrHeld, Code: e.Code, detail: reason}
	case isWaitOver(e):
		detail := fmt.Sprintf("%s did not become free within %v", o.names(), o.wait)
		if _, why, found := strings.Cut(reason, ": "); found && e.problem.Reason+e.problem.LeaseEnd != "" {
			detail += ": " + why
		}
		return &Error{kind: ErrHeld, Code: e.Code, detail: detail}
	}
	return err
}
