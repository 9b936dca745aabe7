package palisade

import (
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

// outage is what a wait remembers of its earlier attempts.
type outage struct {
	hasBegun bool
	// Cancels a request that was given up, or is nil. The first cancel is tried for only one TTL, and the outage may be
	// longer.
	cancelAgain func()
}

// wait tries to get the locks until ctx ends or the time is up. The context of the Lock is derived from parent.
func (c *Client) wait(ctx, parent context.Context, o *order) (*Lock, error) {
	until := forever
	if o.wait < forever {
		until = now() + o.wait
	}
	// An earlier call whose context has ended may have acquired these locks, which the client now frees in the
	// background. Let that finish first. Otherwise, a request that does not wait would find the locks held.
	for waitUntil := now() + releaseTimeout; o.wait == 0 && c.isFreeing(o.Locks) && now() < waitUntil; {
		if sleep(ctx, time.Millisecond) != nil {
			break
		}
	}
	queue := false
	var past outage
	var blocked *Error
	for {
		lock, err := c.acquire(ctx, parent, *o, until, queue, &past)
		if err == nil {
			return lock, nil
		}
		timeLeft := until - now()
		var refusal *Error
		switch {
		case ctx.Err() != nil:
			// A response can arrive just as ctx is done.
			err = o.explain(err)
			isBusy := (errors.Is(err, ErrHeld) || isAfterRestore(err)) && errors.As(err, &blocked)
			if isBusy || blocked != nil && errors.Is(err, context.DeadlineExceeded) {
				blocked.cause = ctx.Err()
				return nil, blocked
			}
			return nil, err
		case hasCode(err, "lock_held", "held_back") && !queue && timeLeft > 0:
			if err := c.checkSelfDeadlock(ctx, o, err); err != nil {
				return nil, err
			}
			errors.As(o.explain(err), &blocked)
			queue = true
			continue
		case errors.As(err, &refusal) && isWaitOver(refusal) && timeLeft >= shortestNewWait:
			// The wait ended early, because of an outage or because the cluster's settings limit the length of a wait.
			// Try again. If the lease is gone, the cluster may have been restored, so first ask why the lock is not free.
			queue = queue && !isLeaseGone(err)
		case o.throughOutages && timeLeft > 0 && c.isOutage(refusal) && !c.isClosedSince(o.since):
			c.logRepeated(!past.hasBegun, "still trying: ", err)
			queue, past.hasBegun = true, true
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

// acquire makes one attempt to get the locks. While it waits in the queue, it sends one HTTP request after another, all
// with the same ids.
//
// Each Lock has its own lease. If queue is false, a single request creates the lease and acquires the locks. If queue
// is true, acquire creates the lease first and renews it during the wait. So a program that is killed leaves the queue
// within its TTL. A lease with metadata is always created first, because an acquire request has no field for them.
func (c *Client) acquire(
	ctx, parent context.Context, o order, until time.Duration, queue bool, past *outage,
) (lock *Lock, err error) {
	lease := c.newLease(&o)
	o.Lease, o.RequestID = lease.secret(), newID()
	if o.follower != nil {
		o.follower.add(lease)
	}
	undecidedID := ""
	createsLeaseFirst := queue || len(o.metadata) > 0
	defer func() {
		var failure *Error
		if err == nil {
			return
		}
		lease.markReleased()
		if errors.As(err, &failure); createsLeaseFirst || failure.uncertain {
			lease.revokeInBackground(undecidedID)
			if undecidedID != "" && errors.Is(err, ErrUnavailable) {
				past.cancelAgain = func() { lease.revokeInBackground(undecidedID) }
			}
		}
	}()
	about := subject{lease: o.Lease, requestID: o.RequestID, locks: o.Locks, isOneOf: o.hasOr, isOnce: o.Once != ""}
	call := request{path: "/v1/acquire", about: about, since: o.since}
	if o.isJob {
		call.path = "/v1/start"
	}
	if createsLeaseFirst {
		body := map[string]any{"lease": o.Lease, "ttl_ms": o.TTLMS, "owner": o.Owner}
		if len(o.metadata) > 0 {
			body["metadata"] = o.metadata
		}
		create := request{path: "/v1/leases", body: body, about: subject{lease: o.Lease}, since: o.since}
		if past.hasBegun && until < now()+c.timeout {
			create.until = max(until, now()+attemptTime)
		}
		answer, err := c.call(ctx, create)
		if err != nil {
			return nil, err
		}
		lease.startRenewals(answer)
		if past.cancelAgain != nil {
			past.cancelAgain()
			past.cancelAgain = nil
		}
	}
	if queue {
		wait := min(max(until-now(), time.Millisecond), longestWait)
		o.WaitMS = milliseconds(wait)
		call.until = until + c.timeout
		// Keep each HTTP request short. If a node grants the lock and then hangs, the client must learn of the grant
		// soon.
		call.wait = min(wait, min(o.ttl/2, longestPoll))
	}
	call.body = o.body()
	var answer *reply
	for answer == nil || answer.Granted == nil || !*answer.Granted {
		undecidedID = o.RequestID
		if answer, err = c.call(ctx, call); err != nil {
			return nil, err
		}
	}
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
