package palisade

import (
	"context"
	"crypto/rand"
	"encoding/hex"
	"errors"
	"fmt"
	"sync"
	"time"
)

const (
	// Time for delays in scheduling. safeTime subtracts it from the TTL.
	schedulingMargin = 250 * time.Millisecond
	// How long Unlock waits for a node to confirm the release. After this time, the client keeps trying in the
	// background. On a slow cluster, the time must cover two normal attempts and a slowAttempt.
	releaseTimeout = 5 * time.Second
)

// safeTime returns how long a lock is safe to use, counted from when the last confirmed renewal was *sent*. It
// subtracts three things from the TTL: 1% for clocks that run at different rates, schedulingMargin, and the time that
// the holder needs to stop.
func safeTime(ttl, stopTime time.Duration) time.Duration {
	return ttl - ttl/100 - schedulingMargin - stopTime
}

// lease holds the locks of one Lock, and knows how long they are safe to use. The client's renewer renews it until the
// locks are released or lost.
type lease struct {
	client *Client
	secret func() string // A function, so that fmt cannot print it.
	id     string
	order  *order
	// The result of heldBytes.
	bytes int

	mutex sync.Mutex
	// The request that renews the lease now, or nil.
	renewal *renewal
	// When the next renewal is due, and from when the lease is renewed together with another one that is due.
	renewAt, mayRenewAt time.Duration
	// Why the last renewal failed, as a suffix for error messages.
	lastFailure string
	diagnosis   diagnosis
	// The local deadline: the locks are safe to use until this time.
	deadline time.Duration
	// The fencing tokens of the grant, even before the program gets them. It is nil until the grant arrives.
	granted map[string]int64
	// The position of the last reply that named the locks.
	position string
	// Whether a reply has shown that the lease no longer holds the locks.
	hasGrantEnded bool
	// When the maximum hold ends.
	holdUntil time.Duration
	// Ends the context of the locks. It is nil until markHeld sets it.
	endContext func(error)
	// The error that check returns after the locks were lost or released.
	loss error
	// When the hold began and ended, and whether a loss ended it.
	heldAt, endedAt time.Duration
	isLost          bool
	// It is nil until the observer knows of the grant, and again after reportEnd.
	report *report
}

func (c *Client) newLease(o *order) *lease {
	secret := newID()
	return &lease{client: c, secret: func() string { return secret }, id: leaseID(secret), order: o, bytes: heldBytes(o), holdUntil: forever}
}

// wasGranted reports whether markHeld has succeeded. After that, the locks are lost as soon as the deadline passes.
func (l *lease) wasGranted() bool { return l.endContext != nil }

// check returns an error if the locks are no longer safe to use. It reads the clock, so the result is correct even if
// the whole process was paused.
func (l *lease) check() error {
	l.mutex.Lock()
	defer l.mutex.Unlock()
	return l.checkLocked()
}

// checkLocked is like check, but the caller must hold l.mutex.
func (l *lease) checkLocked() error {
	if l.loss != nil {
		return l.loss
	}
	if t := now(); t >= l.deadline {
		cause, why := l.diagnosis.explain(t, l.order.ttl, l.client.renewer.longestPause(l.diagnosis.sent, t))
		l.markLost("no node confirmed a renewal in time: "+why, cause)
	} else if t >= l.holdUntil {
		l.markLost(fmt.Sprintf("it was held for longer than its maximum hold of %v", l.order.maximumHold), "")
		// Give the holder time to stop, and then free the locks.
		time.AfterFunc(l.order.stopTime, func() { l.revokeInBackground("") })
	}
	return l.loss
}

// markLost records that the locks are lost, ends their context, and stops the renewals. The loss is final, even if a
// renewal succeeds later.
func (l *lease) markLost(why string, cause LossCause) {
	l.loss = &Error{kind: ErrLost, detail: l.order.names() + ": the lock is lost: " + why, LossCause: cause}
	l.isLost, l.endedAt = true, now()
	l.endContext(l.loss)
	l.stopRenewals()
	l.client.cleanUp(nil, l.reportEnd)
	// Log in another goroutine, because the program's logger may call a method that needs l.mutex.
	go l.client.warn(l.loss)
}

func (l *lease) stopRenewals() {
	l.leaveRenewal()
	l.client.renewer.remove(l)
}

// leaveRenewal makes the lease ignore the answer of the running renewal. The caller must hold l.mutex.
func (l *lease) leaveRenewal() {
	if l.renewal != nil {
		l.renewal.leave()
		l.renewal = nil
	}
}

// confirm sets the deadline and the time of the next renewal. answer is a reply that names the granted locks, if there
// are any yet. The caller must hold l.mutex.
func (l *lease) confirm(answer *reply) {
	if l.wasGranted() && now() >= l.deadline {
		return // The answer is too late: the program may already have seen that the locks are lost.
	}
	ttl := time.Duration(answer.TTLMS) * time.Millisecond
	// A repeated request does not renew the lease, so a part of the TTL may be over.
	began := answer.sent - max(ttl-time.Duration(answer.RemainingMS)*time.Millisecond, 0)
	period := max(min(time.Duration(answer.RenewAfterMS)*time.Millisecond, ttl/3), ttl/20)
	l.renewAt, l.mayRenewAt = began+period, began+period/2
	if l.granted != nil {
		l.deadline, l.position, l.lastFailure = began+safeTime(ttl, l.order.stopTime), answer.Position, ""
		l.diagnosis = diagnosis{sent: began, dueAt: l.renewAt}
	}
}

// startRenewals starts to renew the lease in the background. created is the reply to the request that created it.
func (l *lease) startRenewals(created *reply) {
	l.mutex.Lock()
	defer l.mutex.Unlock()
	l.confirm(created)
	l.schedule()
}

// schedule tells the renewer of the next renewal, the deadline or the end of the maximum hold, whichever comes first.
// The caller must hold l.mutex.
func (l *lease) schedule() {
	if l.loss != nil {
		return
	}
	next := forever
	if l.mayRenew() {
		next = l.renewAt
	}
	if l.wasGranted() {
		next = min(next, min(l.deadline, l.holdUntil))
	}
	l.client.renewer.schedule(l, next)
}

// mayRenew reports whether the lease may go into a new renewal. The caller must hold l.mutex.
func (l *lease) mayRenew() bool { return l.loss == nil && l.renewal == nil }

// renewalTimeLimit returns when to give up a renewal that begins now. The caller must hold l.mutex.
func (l *lease) renewalTimeLimit() time.Duration {
	if l.wasGranted() {
		return l.deadline
	}
	return now() + l.client.timeout
}

// noteResult takes what a renewal says about this lease. The caller must hold l.mutex.
func (l *lease) noteResult(result leaseResult, retryAt time.Duration) {
	switch {
	case result.Problem != nil:
		err := refused(result.Problem, false)
		l.noteFailure(err, retryAt)
		if l.granted != nil && isLeaseGone(err) {
			l.endGrant("its lease expired or was revoked" + l.lastFailure)
		}
	case !isLater(result.Renewal.Position, l.position):
		err := errors.New("the reply is older than the last one")
		l.diagnosis.record(failedAttempt{reason: err.Error()}, l.deadline-now())
		l.noteFailure(err, retryAt)
	case hasAll(result.Renewal.Holds, l.granted):
		l.confirm(result.Renewal)
	default:
		l.noteFailure(errors.New("its lease no longer holds it"), retryAt)
		l.endGrant("its lease no longer holds it")
	}
}

// noteFailure records why a renewal has failed, and when to try again. The caller must hold l.mutex.
func (l *lease) noteFailure(err error, retryAt time.Duration) {
	l.lastFailure = fmt.Sprintf(" (%v)", err)
	l.renewAt, l.mayRenewAt = retryAt, retryAt
}

// endGrant records that a reply has shown the end of the grant. The caller must hold l.mutex.
func (l *lease) endGrant(why string) {
	l.hasGrantEnded = true
	if l.wasGranted() && l.loss == nil {
		l.markLost(why, "")
	}
}

// lose is like endGrant, but the caller must not hold l.mutex.
func (l *lease) lose(why string) {
	l.mutex.Lock()
	defer l.mutex.Unlock()
	l.endGrant(why)
}

// loseAfterRelease records that the locks had been lost before markReleased, and returns the error.
func (l *lease) loseAfterRelease(why string) error {
	l.mutex.Lock()
	defer l.mutex.Unlock()
	l.markLost(why, "")
	return l.loss
}

// markHeld records that the program now holds the locks of grant, and starts the maximum hold. The lease calls
// endContext when the locks are lost or released.
func (l *lease) markHeld(ctx context.Context, grant *reply, endContext func(error)) error {
	l.mutex.Lock()
	defer l.mutex.Unlock()
	// Count only from the grant's own reply. The renewals during the wait may have reached another lease with the same
	// secret: a delayed duplicate request creates one, after the lease that got the grant has expired.
	l.granted = tokensOf(grant.Locks)
	l.leaveRenewal()
	l.confirm(grant)
	if now() >= min(l.renewAt, l.deadline) {
		// The reply may be old. Only a renewal shows that the lease still holds the locks.
		renewal := newRenewal(ctx, l.client, 0)
		renewal.add(l)
		l.mutex.Unlock()
		renewal.send()
		l.mutex.Lock()
	}
	if l.hasGrantEnded || now() >= l.deadline {
		detail := l.order.names() + ": the lock was granted, but could not be renewed" + l.lastFailure
		return &Error{kind: ErrUnavailable, detail: detail, cause: ctx.Err(), uncertain: true}
	}
	l.endContext, l.heldAt = endContext, now()
	if l.order.maximumHold > 0 {
		l.holdUntil = now() + l.order.maximumHold
	}
	l.schedule()
	return nil
}

// markReleased records that the program no longer holds the locks, ends their context, and stops the renewals. It sends
// no request.
func (l *lease) markReleased() {
	l.mutex.Lock()
	defer l.mutex.Unlock()
	if l.loss == nil {
		l.loss = &Error{kind: ErrLost, detail: l.order.names() + ": the lock has been released"}
		l.endedAt = now()
	}
	if l.wasGranted() {
		l.endContext(nil)
	}
	l.stopRenewals()
}

// release frees all locks of the lease. If no node confirms this within releaseTimeout, release returns an error, and
// the client keeps trying in the background.
//
// It does not wait after a loss, or past the local deadline. Some programs stop their work only when Unlock returns, and
// by then the next holder may have started.
func (l *lease) release(ctx context.Context) error {
	l.markReleased()
	l.mutex.Lock()
	isLost, loss, deadline := l.isLost, l.loss, l.deadline
	l.mutex.Unlock()
	if isLost {
		l.revokeInBackground("")
		return loss
	}
	ctx, cancel := context.WithTimeout(ctx, deadline-now())
	defer cancel()
	err := l.revoke(ctx, "", now(), min(releaseTimeout, l.client.timeout))
	if errors.Is(err, ErrUnavailable) || err != nil && ctx.Err() != nil {
		l.revokeInBackground("")
	}
	return err
}

// revokeInBackground calls revoke in another goroutine. It tries for one TTL, and for a former leader as long as it
// campaigns. Leases do not expire during an outage, so its old lease would block the next election.
func (l *lease) revokeInBackground(undecidedID string) {
	l.client.cleanUp(l.order.Locks, func() {
		l.mutex.Lock()
		wasLeader := l.isLost && l.order.campaign != nil
		l.mutex.Unlock()
		revoke := func() error { return l.revoke(context.Background(), undecidedID, l.order.since, l.order.ttl) }
		err := revoke()
		for wasLeader && errors.Is(err, ErrUnavailable) && sleep(l.order.campaign, longestPause) == nil {
			err = revoke()
		}
		if err != nil {
			l.client.warn(l.order.names(), ": any acquired lock becomes free after its TTL: ", err)
		}
	})
}

// revoke asks the cluster to end the lease, which frees its locks. undecidedID is the id of an acquire request whose
// outcome is unknown, or empty. revoke cancels that request first.
func (l *lease) revoke(ctx context.Context, undecidedID string, since, timeout time.Duration) error {
	send := func(path string, body any, about subject) error {
		_, err := l.client.call(ctx, request{path: path, body: body, about: about, since: since, until: now() + timeout, isRelease: true})
		if err == nil || isLeaseGone(err) {
			l.client.releasedAt.Store(int64(now()))
		}
		return err
	}
	if undecidedID != "" {
		// The request may have been granted. Cancelling it frees the lock even before its minimum hold is over.
		body := map[string]string{"lease": l.secret(), "request_id": undecidedID}
		err := send("/v1/cancel", body, subject{lease: l.secret(), requestID: undecidedID})
		if err != nil && !isLeaseGone(err) {
			return err
		}
	}
	err := send("/v1/leases/revoke", map[string]string{"lease": l.secret()}, subject{lease: l.secret()})
	if isLeaseGone(err) {
		return nil
	}
	return err
}

// isLeaseGone reports whether err says that the cluster no longer has the lease.
func isLeaseGone(err error) bool { return hasCode(err, "lease_ended", "lease_not_found") }

// newID returns a lease's secret or a request's id. If the secret could be guessed, other clients could end the lease.
func newID() string {
	var bytes [16]byte
	rand.Read(bytes[:]) // It never fails.
	return hex.EncodeToString(bytes[:])
}
