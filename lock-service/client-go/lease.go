package palisade

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"time"
)

const (
	// How long a lock is safe to use: from when the last confirmed renewal was *sent*, for the TTL, less this, 1% of the TTL
	// for clocks that run at different rates, and the time that the holder needs to stop.
	schedulingMargin = 250 * time.Millisecond
	// How long the caller of Unlock waits. If no node has confirmed it by then, that goes on in the background.
	releasePatience = 3 * time.Second
)

func safeTime(ttl, stopTime time.Duration) time.Duration {
	return ttl - ttl/100 - schedulingMargin - stopTime
}

// lease is what the cluster grants locks to. It is renewed in the background until it is released or lost.
type lease struct {
	client *Client
	secret string
	order  *order

	mutex sync.Mutex
	timer *time.Timer
	// Ends the renewal that is under way, if there is one.
	renewal context.CancelFunc
	// When the next renewal is due, and why the last one failed.
	renewAt time.Duration
	failure string
	// Until when the locks are safe to use, and until when the program wants to hold them at most.
	deadline, holdUntil time.Duration
	// Set once the locks are granted: ends their context. From then on, a deadline that has passed is final.
	lost func(error)
	loss error
}

func (c *Client) newLease(o *order) *lease {
	return &lease{client: c, secret: newID(), order: o, holdUntil: forever}
}

// check returns an error if the locks are no longer safe to use. It reads the clock, so it is right even if the whole
// process stood still.
func (l *lease) check() error {
	l.mutex.Lock()
	defer l.mutex.Unlock()
	return l.checkLocked()
}

func (l *lease) checkLocked() error {
	if l.loss != nil {
		return l.loss
	}
	if t := now(); t >= l.deadline {
		l.lose("no node confirmed a renewal in time" + l.failure)
	} else if t >= l.holdUntil {
		l.lose(fmt.Sprintf("it was held for longer than its maximum hold of %v", l.order.maximumHold))
		// Free the lock when its holder has had the time to stop.
		time.AfterFunc(l.order.stopTime, func() { l.freeInBackground("") })
	}
	return l.loss
}

// lose is for good: a renewal that succeeds later changes nothing.
func (l *lease) lose(why string) {
	l.loss = &Error{kind: ErrLost, detail: l.order.names() + ": the lock is lost: " + why}
	l.lost(l.loss)
	l.stop()
	go l.client.log(l.loss) // which may use the lock
}

// stop ends the renewals.
func (l *lease) stop() {
	if l.timer != nil {
		l.timer.Stop()
	}
	if l.renewal != nil {
		l.renewal()
	}
}

// confirm moves the deadline after a renewal, or the request that created the lease.
func (l *lease) confirm(sent time.Duration, answer *reply) {
	l.mutex.Lock()
	defer l.mutex.Unlock()
	if l.lost != nil && now() >= l.deadline {
		return // too late: others may have seen the loss
	}
	ttl := time.Duration(answer.TTLMS) * time.Millisecond
	l.deadline = later(l.deadline, sent+safeTime(ttl, l.order.stopTime))
	period := time.Duration(answer.RenewAfterMS) * time.Millisecond
	l.renewAt = sent + later(earlier(period, ttl/3), ttl/20)
	l.failure = ""
}

// keep renews the lease from now on.
func (l *lease) keep() {
	l.mutex.Lock()
	defer l.mutex.Unlock()
	l.setTimer()
}

// setTimer makes the client look at the clock again when something is due. Timers stand still while the machine is
// suspended, so this is soon.
func (l *lease) setTimer() {
	if l.loss != nil {
		return
	}
	next := forever
	if l.renewal == nil {
		next = l.renewAt
	}
	if l.lost != nil {
		next = earlier(next, earlier(l.deadline, l.holdUntil))
	}
	pause := earlier(later(next-now(), 0), time.Second)
	if l.timer == nil {
		l.timer = time.AfterFunc(pause, l.look)
	} else {
		l.timer.Reset(pause)
	}
}

// look does what the clock demands.
func (l *lease) look() {
	l.mutex.Lock()
	defer l.mutex.Unlock()
	if l.loss != nil || l.lost != nil && l.checkLocked() != nil {
		return
	}
	if l.renewal == nil && now() >= l.renewAt {
		ctx, cancel := context.WithCancel(context.Background())
		l.renewal = cancel
		go func() {
			defer cancel()
			l.renew(ctx)
			l.mutex.Lock()
			defer l.mutex.Unlock()
			l.renewal = nil
			l.setTimer()
		}()
	}
	l.setTimer()
}

func (l *lease) renew(ctx context.Context) {
	l.mutex.Lock()
	until := now() + l.client.timeout
	if l.lost != nil {
		until = l.deadline
	}
	l.mutex.Unlock()
	answer, err := l.client.call(ctx, request{
		path:      "/v1/renew",
		body:      map[string]string{"lease": l.secret},
		until:     until,
		attempt:   earlier(attemptTime, l.order.ttl/6),
		isRenewal: true,
	})
	if err == nil {
		l.confirm(answer.sent, answer)
		return
	}
	l.mutex.Lock()
	defer l.mutex.Unlock()
	l.failure = fmt.Sprintf(" (%v)", err)
	l.renewAt = now() + 500*time.Millisecond
	if isGone(err) && l.lost != nil && l.loss == nil {
		l.lose("the cluster ended its lease" + l.failure)
	}
}

// hold makes the locks count as held from now on. lost is called once if they are lost.
func (l *lease) hold(ctx context.Context, lost func(error)) error {
	l.mutex.Lock()
	defer l.mutex.Unlock()
	if now() >= l.deadline {
		// There was an outage. Only a renewal tells whether the lease is still safe.
		l.mutex.Unlock()
		l.renew(ctx)
		l.mutex.Lock()
	}
	if now() >= l.deadline {
		detail := l.order.names() + ": the lock was granted, but could not be renewed" + l.failure
		return &Error{kind: ErrUnavailable, detail: detail, cause: ctx.Err(), uncertain: true}
	}
	l.lost = lost
	if l.order.maximumHold > 0 {
		l.holdUntil = now() + l.order.maximumHold
	}
	l.setTimer()
	return nil
}

// release makes the locks count as released.
func (l *lease) release() {
	l.mutex.Lock()
	defer l.mutex.Unlock()
	if l.loss == nil {
		l.loss = &Error{kind: ErrLost, detail: l.order.names() + ": the lock has been released"}
	}
	if l.lost != nil {
		l.lost(nil)
	}
	l.stop()
}

// forget is called when the program has lost sight of the lock without unlocking it. It may have acquired the lock for
// as long as it runs, so that stays held until its context ends.
func (l *lease) forget(ctx context.Context) {
	if l.check() != nil {
		return
	}
	l.client.log(l.order.names(), ": the lock was forgotten, and stays held until its context or the process ends; call Unlock")
	<-ctx.Done()
	if l.check() == nil {
		l.release()
		l.freeInBackground("")
	}
}

// end frees all that the lease holds, whatever the context. If no node confirms that soon, it returns an error and goes on in
// the background.
func (l *lease) end(ctx context.Context) error {
	l.release()
	err := l.free(ctx, "", earlier(releasePatience, l.client.timeout))
	if errors.Is(err, ErrUnavailable) {
		l.freeInBackground("")
	}
	return err
}

// freeInBackground goes on until the lease has ended by itself. undecided is the id of a request to acquire locks whose outcome
// is open.
func (l *lease) freeInBackground(undecided string) {
	l.client.cleanUp(l.order.Locks, func() {
		if err := l.free(context.Background(), undecided, l.order.ttl); err != nil {
			l.client.log(l.order.names(), ": what was taken becomes free after its TTL: ", err)
		}
	})
}

func (l *lease) free(ctx context.Context, undecided string, patience time.Duration) error {
	until := now() + patience
	if undecided != "" {
		// The request may have been granted. Cancelling it frees the lock even before its minimum hold is over.
		body := map[string]string{"lease": l.secret, "request_id": undecided}
		_, err := l.client.call(ctx, request{path: "/v1/cancel", body: body, until: until, isRelease: true})
		if err != nil && !isGone(err) {
			return err
		}
	}
	body := map[string]string{"lease": l.secret}
	_, err := l.client.call(ctx, request{path: "/v1/leases/revoke", body: body, until: until, isRelease: true})
	if isGone(err) {
		return nil
	}
	return err
}

// isGone reports whether the cluster no longer has the lease.
func isGone(err error) bool { return hasCode(err, "lease_ended", "lease_not_found") }
