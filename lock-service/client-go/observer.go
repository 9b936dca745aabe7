package palisade

import (
	"context"
	"time"
)

// Kind says what an Observation is about.
type Kind string

// Each Waiting is followed by one Acquired or Failed. Each Acquired is followed by one Released or Lost.
const (
	Waiting  Kind = "waiting"
	Acquired Kind = "acquired"
	Failed   Kind = "failed"
	Released Kind = "released"
	Lost     Kind = "lost"
)

// Observation is what Config.Observer learns about a wait or a hold.
type Observation struct {
	Kind Kind
	// Locks are the names of the locks that were asked for together. With Or, only the granted lock is left from
	// Acquired on.
	Locks []string
	// Token is the fencing token of the first lock. It is 0 for Waiting and Failed.
	Token int64
	// Time is when it happened. The observer may be called later.
	Time time.Time
	// Duration is the length of the wait for Acquired and Failed, and of the hold for Released and Lost.
	Duration time.Duration
	// Err is the reason for Failed and Lost.
	Err error
}

// report tells the observer about one call of Lock. It must not refer to the Lock, or a forgotten Lock is never found.
type report struct {
	client *Client
	ctx    context.Context
	order  *order
	token  int64
	// When the wait or the hold began.
	began time.Duration
}

// observe calls the observer with something that happened at the given time.
func (r *report) observe(kind Kind, at time.Duration, err error) {
	if r.client.observer == nil {
		return
	}
	observation := Observation{
		Kind: kind, Token: r.token, Time: time.Now().Add(at - now()), Duration: at - r.began, Err: err,
	}
	observation.Locks = r.order.lockNames()
	r.began = at
	r.client.callSafely("the Observer", func() { r.client.observer(r.ctx, observation) })
}

// observeWait calls wait, and tells the observer about the wait and about the hold that follows.
func (c *Client) observeWait(ctx context.Context, o *order, wait func(context.Context) (*Lock, error)) (*Lock, error) {
	if c.waitContext != nil {
		c.callSafely("WaitContext", func() { ctx = c.waitContext(ctx) })
	}
	r := &report{client: c, ctx: ctx, order: o, began: now()}
	r.observe(Waiting, r.began, nil)
	lock, err := wait(ctx)
	if err != nil {
		r.observe(Failed, now(), err)
		return nil, err
	}
	r.token = lock.tokens[asSent(lock.first)]
	lease := lock.lease
	r.order = lease.order
	r.observe(Acquired, lease.heldAt, nil)

	// Only now may the end be reported. The lock may have been lost while the observer ran.
	lease.mutex.Lock()
	defer lease.mutex.Unlock()
	lease.report = r
	if lease.loss != nil {
		c.cleanUp(nil, lease.reportEnd)
	}
	return lock, nil
}

// reportEnd tells the observer how the hold has ended, unless it knows this already.
func (l *lease) reportEnd() {
	l.mutex.Lock()
	r, isLost, at, loss := l.report, l.isLost, l.endedAt, l.loss
	l.report = nil
	l.mutex.Unlock()
	switch {
	case r == nil:
	case isLost:
		r.observe(Lost, at, loss)
	default:
		r.observe(Released, at, nil)
	}
}
