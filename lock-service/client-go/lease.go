package palisade

import (
	"context"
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

// lease holds the locks of one Lock. The client renews the lease in the background until the locks are released or
// lost.
type lease struct {
	client *Client
	secret string
	order  *order

	mutex sync.Mutex
	timer *time.Timer
	// Cancels the running renewal. It is nil while no renewal runs.
	cancelRenewal context.CancelFunc
	// When the next renewal is due.
	renewAt time.Duration
	// Why the last renewal failed, as a suffix for error messages.
	lastFailure string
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
	return &lease{client: c, secret: newID(), order: o, holdUntil: forever}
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
		l.markLost("no node confirmed a renewal in time" + l.lastFailure)
	} else if t >= l.holdUntil {
		l.markLost(fmt.Sprintf("it was held for longer than its maximum hold of %v", l.order.maximumHold))
		// Give the holder time to stop, and then free the locks.
		time.AfterFunc(l.order.stopTime, func() { l.revokeInBackground("") })
	}
	return l.loss
}

// markLost records that the locks are lost, ends their context, and stops the renewals. The loss is final, even if a
// renewal succeeds later.
func (l *lease) markLost(why string) {
	l.loss = &Error{kind: ErrLost, detail: l.order.names() + ": the lock is lost: " + why}
	l.isLost, l.endedAt = true, now()
	l.endContext(l.loss)
	l.stopRenewals()
	l.client.cleanUp(nil, l.reportEnd)
	// Log in another goroutine, because the program's logger may call a method that needs l.mutex.
	go l.client.log(l.loss)
}

// stopRenewals stops the timer and cancels the running renewal.
func (l *lease) stopRenewals() {
	if l.timer != nil {
		l.timer.Stop()
	}
	if l.cancelRenewal != nil {
		l.cancelRenewal()
	}
}

// times returns until when the lease is safe to use according to answer, and when to renew it.
func (l *lease) times(answer *reply) (deadline, renewAt time.Duration) {
	ttl := time.Duration(answer.TTLMS) * time.Millisecond
	// A repeated request does not renew the lease, so a part of the TTL may be over.
	began := answer.sent - maxTime(ttl-time.Duration(answer.RemainingMS)*time.Millisecond, 0)
	period := time.Duration(answer.RenewAfterMS) * time.Millisecond
	return began + safeTime(ttl, l.order.stopTime), began + maxTime(minTime(period, ttl/3), ttl/20)
}

// extendDeadline sets the deadline and the time of the next renewal. answer is a reply that names the locks. The caller
// must hold l.mutex.
func (l *lease) extendDeadline(answer *reply) {
	if l.wasGranted() && now() >= l.deadline {
		return // The answer is too late: the program may already have seen that the locks are lost.
	}
	l.deadline, l.renewAt = l.times(answer)
	l.position, l.lastFailure = answer.Position, ""
}

// startRenewals starts to renew the lease in the background. created is the reply to the request that created it.
func (l *lease) startRenewals(created *reply) {
	l.mutex.Lock()
	defer l.mutex.Unlock()
	_, l.renewAt = l.times(created)
	l.setTimer()
}

// setTimer schedules handleTimer for the next renewal, the deadline or the end of the maximum hold, whichever comes
// first. The timer is set to at most one second, because timers do not run while the machine is suspended.
func (l *lease) setTimer() {
	if l.loss != nil {
		return
	}
	next := forever
	if l.cancelRenewal == nil {
		next = l.renewAt
	}
	if l.wasGranted() {
		next = minTime(next, minTime(l.deadline, l.holdUntil))
	}
	pause := minTime(maxTime(next-now(), 0), time.Second)
	if l.timer == nil {
		l.timer = time.AfterFunc(pause, l.handleTimer)
	} else {
		l.timer.Reset(pause)
	}
}

// handleTimer checks whether the locks are lost, starts a renewal if one is due, and sets the timer again.
func (l *lease) handleTimer() {
	l.mutex.Lock()
	defer l.mutex.Unlock()
	if l.loss != nil || (l.wasGranted() && l.checkLocked() != nil) {
		return
	}
	if l.cancelRenewal == nil && now() >= l.renewAt {
		ctx, cancel := context.WithCancel(context.Background())
		l.cancelRenewal = cancel
		go func() {
			defer cancel()
			l.renew(ctx)
			l.mutex.Lock()
			defer l.mutex.Unlock()
			l.cancelRenewal = nil
			l.setTimer()
		}()
	}
	l.setTimer()
}

// renew renews the lease once. If that fails, the next renewal is due 500 ms later.
func (l *lease) renew(ctx context.Context) {
	l.mutex.Lock()
	until := now() + l.client.timeout
	if l.wasGranted() {
		until = l.deadline
	}
	granted, position := l.granted, l.position
	l.mutex.Unlock()
	answer, err := l.client.call(ctx, request{
		path:      "/v1/renew",
		body:      map[string]string{"lease": l.secret},
		about:     subject{lease: l.secret, after: position},
		until:     until,
		attempt:   minTime(attemptTime, l.order.ttl/6),
		isRenewal: true,
	})
	l.mutex.Lock()
	defer l.mutex.Unlock()
	switch {
	case granted == nil && l.granted != nil:
		// The renewal says nothing about a grant that came after it.
	case err != nil:
		l.lastFailure = fmt.Sprintf(" (%v)", err)
		l.renewAt = now() + 500*time.Millisecond
		if granted != nil && isLeaseGone(err) {
			l.endGrant("the cluster ended its lease" + l.lastFailure)
		}
	case granted == nil:
		_, l.renewAt = l.times(answer)
	case hasAll(answer.Holds, granted):
		l.extendDeadline(answer)
	default:
		l.lastFailure = " (its lease no longer holds it)"
		l.endGrant("its lease no longer holds it")
	}
}

// endGrant records that a reply has shown the end of the grant. The caller must hold l.mutex.
func (l *lease) endGrant(why string) {
	l.hasGrantEnded = true
	if l.wasGranted() && l.loss == nil {
		l.markLost(why)
	}
}

// lose is like endGrant, but the caller must not hold l.mutex.
func (l *lease) lose(why string) {
	l.mutex.Lock()
	defer l.mutex.Unlock()
	l.endGrant(why)
}

// markHeld records that the program now holds the locks of grant, and starts the maximum hold. The lease calls
// endContext when the locks are lost or released.
func (l *lease) markHeld(ctx context.Context, grant *reply, endContext func(error)) error {
	l.mutex.Lock()
	defer l.mutex.Unlock()
	// Count only from the grant's own reply. The renewals during the wait may have reached another lease with the same
	// secret: a late copy of the request creates one, after the lease that got the grant has expired.
	l.granted = tokensOf(grant.Locks)
	l.extendDeadline(grant)
	if now() >= minTime(l.renewAt, l.deadline) {
		// The reply may be old. Only a renewal shows that the lease still holds the locks.
		l.renewAt = forever
		l.mutex.Unlock()
		l.renew(ctx)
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
	l.setTimer()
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

// handleForgotten runs when the garbage collector finds a Lock that the program has not unlocked. The program may want
// to hold the lock for as long as it runs. So the lock stays held until ctx has ended, and the work has had its time
// to stop.
func (l *lease) handleForgotten(ctx context.Context) {
	if l.check() != nil {
		return
	}
	l.client.log(l.order.names(), ": the lock was forgotten, and stays held until its context or the process ends; call Unlock")
	<-ctx.Done()
	time.Sleep(l.order.stopTime)
	if l.check() == nil {
		l.markReleased()
		l.revokeInBackground("")
		l.reportEnd()
	}
}

// release frees all locks of the lease. If no node confirms this within releaseTimeout, release returns an error, and
// the client keeps trying in the background.
func (l *lease) release(ctx context.Context) error {
	l.markReleased()
	err := l.revoke(ctx, "", minTime(releaseTimeout, l.client.timeout))
	if errors.Is(err, ErrUnavailable) {
		l.revokeInBackground("")
	}
	return err
}

// revokeInBackground calls revoke in another goroutine. It tries for one TTL, because the lease expires after that
// anyway.
func (l *lease) revokeInBackground(undecidedID string) {
	l.client.cleanUp(l.order.Locks, func() {
		if err := l.revoke(context.Background(), undecidedID, l.order.ttl); err != nil {
			l.client.log(l.order.names(), ": what was taken becomes free after its TTL: ", err)
		}
	})
}

// revoke asks the cluster to end the lease, which frees its locks. undecidedID is the id of an acquire request whose
// outcome is unknown, or empty. revoke cancels that request first.
func (l *lease) revoke(ctx context.Context, undecidedID string, timeout time.Duration) error {
	until := now() + timeout
	if undecidedID != "" {
		// The request may have been granted. Cancelling it frees the lock even before its minimum hold is over.
		body := map[string]string{"lease": l.secret, "request_id": undecidedID}
		about := subject{lease: l.secret, requestID: undecidedID}
		_, err := l.client.call(ctx, request{path: "/v1/cancel", body: body, about: about, until: until, isRelease: true})
		if err != nil && !isLeaseGone(err) {
			return err
		}
	}
	body, about := map[string]string{"lease": l.secret}, subject{lease: l.secret}
	_, err := l.client.call(ctx, request{path: "/v1/leases/revoke", body: body, about: about, until: until, isRelease: true})
	if isLeaseGone(err) {
		return nil
	}
	return err
}

// isLeaseGone reports whether err says that the cluster no longer has the lease.
func isLeaseGone(err error) bool { return hasCode(err, "lease_ended", "lease_not_found") }
