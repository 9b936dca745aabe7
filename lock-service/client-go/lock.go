package palisade

import (
	"context"
	"errors"
	"fmt"
	"runtime"
	"strings"
	"sync"
	"time"
)

const (
	// The longest that the cluster lets a request wait. After that it queues again.
	longestWait = 24 * time.Hour
	// The longest that a node holds an HTTP request back.
	longestPart = 50 * time.Second
	// A wait that ended early is continued if there is as much time left.
	shortestNewWait = time.Second
)

// order is what to take, and how.
type order struct {
	Locks         []*lockOrder `json:"locks"`
	Value         *string      `json:"value,omitempty"`
	MinimumHoldMS int64        `json:"minimum_hold_ms,omitempty"`
	Owner         string       `json:"owner"`
	TTLMS         int64        `json:"ttl_ms"`
	Lease         string       `json:"lease"`
	RequestID     string       `json:"request_id"`
	WaitMS        int64        `json:"wait_ms"`

	ttl, stopTime, wait, maximumHold time.Duration
	throughOutages                   bool
	onLeader                         func(*Holder)
	// Of an election.
	follower *follower
}

type lockOrder struct {
	Name    string `json:"name"`
	Mode    string `json:"mode,omitempty"`
	Permits *int   `json:"permits,omitempty"`
	Limit   *int   `json:"limit,omitempty"`
}

func (o *order) last() *lockOrder { return o.Locks[len(o.Locks)-1] }

func (o *order) names() string {
	var names []string
	for _, lock := range o.Locks {
		names = append(names, lock.Name)
	}
	return strings.Join(names, ", ")
}

// Option says how to acquire a lock.
type Option func(*order)

// TTL is how long others must wait for the lock if this process dies. Default: 15 s.
func TTL(ttl time.Duration) Option { return func(o *order) { o.ttl = ttl } }

// Wait limits how long to wait for the lock. Zero tries once. Unlike a deadline of the context, it does not limit how long
// you can hold the lock.
func Wait(limit time.Duration) Option { return func(o *order) { o.wait = later(limit, 0) } }

// StopTime is how long you need to stop after the lock's context has ended. The lock counts as lost so much earlier.
// Default: 1 s.
func StopTime(stopTime time.Duration) Option { return func(o *order) { o.stopTime = stopTime } }

// MinimumHold keeps others out for this long after the grant, even if the lock is released or lost earlier. So a short job
// does not run again on a machine whose clock is late. It is only for exclusive locks.
func MinimumHold(hold time.Duration) Option {
	return func(o *order) { o.MinimumHoldMS = milliseconds(hold) }
}

// MaximumHold is the longest time that you may hold the lock, for work that could hang. After it, the lock counts as lost, and
// becomes free when the [StopTime] has passed as well. Default: none.
func MaximumHold(hold time.Duration) Option { return func(o *order) { o.maximumHold = hold } }

// OnLeader is for [Client.Lead]: it is called with the leader whenever another process has become the leader, and with nil
// when nobody leads. It must return soon.
func OnLeader(call func(leader *Holder)) Option { return func(o *order) { o.onLeader = call } }

// Value is a text that others can read with [Client.Holders] while the lock is held.
func Value(text string) Option { return func(o *order) { o.Value = &text } }

// And acquires another lock as well: all of them at once, or none.
func And(name string) Option {
	return func(o *order) { o.Locks = append(o.Locks, &lockOrder{Name: name}) }
}

// Shared shares the lock that was named last with others who do.
func Shared() Option {
	return func(o *order) { *o.last() = lockOrder{Name: o.last().Name, Mode: "shared"} }
}

// Permits takes this many of the limit permits of the lock that was named last. Everybody must name the same limit. Fencing
// tokens of permits cannot be compared.
func Permits(count, limit int) Option {
	return func(o *order) {
		*o.last() = lockOrder{Name: o.last().Name, Mode: "permits", Permits: &count, Limit: &limit}
	}
}

// ThroughOutages goes on if no node answers, instead of returning ErrUnavailable. What goes wrong is in Config.Log. A
// request that is already in the lock's queue does so without this option.
func ThroughOutages() Option { return func(o *order) { o.throughOutages = true } }

// Lock waits until the lock is free, takes it, and renews it until you call Unlock.
//
// The end of ctx ends the wait, and later also [Lock.Context]. To limit only the wait, use [Wait].
//
// It returns ErrHeld if the lock did not become free in time, ErrUnavailable if no node answers, and ErrRefused, for
// example for an access token that may not acquire this lock, or if ctx comes from [Lock.Context] of the same lock,
// which would wait for itself for ever.
func (c *Client) Lock(ctx context.Context, name string, options ...Option) (*Lock, error) {
	o := c.newOrder(name, options)
	if o.stopTime < 0 || o.maximumHold < 0 {
		return nil, errors.New("the StopTime or the MaximumHold is negative")
	}
	// There must be half a second for a renewal, which is due after a third of the TTL.
	if safeTime(o.ttl, o.stopTime)-o.ttl/3 < 500*time.Millisecond {
		smallest := (o.stopTime + schedulingMargin + 500*time.Millisecond).Seconds() / (0.99 - 1.0/3)
		return nil, fmt.Errorf("a TTL of %v is too short to stop in %v: take %.1f s or more", o.ttl, o.stopTime, smallest+0.05)
	}
	until := forever
	if o.wait < forever {
		until = now() + o.wait
	}
	// What an earlier Lock may have taken, whose context has ended, must not be in the way of a request that does not wait.
	for patience := now() + releasePatience; o.wait == 0 && c.isFreeing(o.Locks) && now() < patience; {
		if sleep(ctx, time.Millisecond) != nil {
			break
		}
	}
	queue := false
	var blocked *Error
	for {
		lock, err := c.acquire(ctx, *o, until, queue)
		if err == nil {
			return lock, nil
		}
		left := until - now()
		var refusal *Error
		switch {
		case ctx.Err() != nil:
			if blocked != nil && errors.Is(err, context.DeadlineExceeded) {
				blocked.cause = ctx.Err()
				return nil, blocked
			}
			return nil, err
		case hasCode(err, "lock_held", "held_back") && !queue && left > 0:
			if err := c.findOwn(ctx, o); err != nil {
				return nil, err
			}
			errors.As(o.explain(err), &blocked)
			queue = true
			continue
		case errors.As(err, &refusal) && isWaitOver(refusal) && left >= shortestNewWait:
			// After an outage, or because the cluster's settings allow no longer wait.
		case o.throughOutages && left > 0 && c.isOutage(refusal):
			c.log("still trying: ", err)
			queue = true
		default:
			return nil, o.explain(err)
		}
		if err := sleep(ctx, time.Duration(random()*float64(time.Second))); err != nil {
			return nil, &Error{detail: "waiting for " + o.names(), cause: err}
		}
	}
}

func (c *Client) newOrder(name string, options []Option) *order {
	o := &order{
		Locks: []*lockOrder{{Name: name}}, Owner: c.owner, ttl: 15 * time.Second, stopTime: time.Second, wait: forever,
	}
	for _, option := range options {
		option(o)
	}
	o.TTLMS = milliseconds(o.ttl)
	return o
}

// TryLock is Lock with Wait(0): it returns ErrHeld if the lock is not free now.
func (c *Client) TryLock(ctx context.Context, name string, options ...Option) (*Lock, error) {
	return c.Lock(ctx, name, append(options[:len(options):len(options)], Wait(0))...)
}

// isWaitOver reports whether a request is no longer in the queue, though nobody refused it. If an administrator ended its
// lease, it must not queue again.
func isWaitOver(err *Error) bool {
	return hasCode(err, "lease_ended", "lease_not_found", "grant_ended", "wait_timeout") &&
		err.problem.LeaseEnd != "lease_revoked_by_id"
}

// isOutage reports whether the same request may succeed later. A certificate that was never accepted is no outage.
func (c *Client) isOutage(err *Error) bool {
	if err.problem != nil {
		return err.problem.Retryable
	}
	return errors.Is(err, ErrUnavailable) && (!err.misconfigured || c.accepted.Load())
}

// acquire requests the locks once, with one HTTP request after the other while it waits, all with the same ids.
//
// Each lock has a lease of its own. A free lock takes one request, which also creates the lease. To queue, the lease is
// created first and renewed during the wait, so a program that is killed leaves the queue within its TTL.
func (c *Client) acquire(ctx context.Context, o order, until time.Duration, queue bool) (lock *Lock, err error) {
	lease := c.newLease(&o)
	o.Lease, o.RequestID = lease.secret, newID()
	if o.follower != nil {
		o.follower.add(lease)
	}
	undecided := ""
	defer func() {
		var failure *Error
		if err == nil {
			return
		}
		lease.release()
		if errors.As(err, &failure); queue || failure.uncertain {
			lease.freeInBackground(undecided)
		}
	}()
	call := request{path: "/v1/acquire"}
	if queue {
		body := map[string]any{"lease": o.Lease, "ttl_ms": o.TTLMS, "owner": o.Owner}
		answer, err := c.call(ctx, request{path: "/v1/leases", body: body})
		if err != nil {
			return nil, err
		}
		lease.confirm(answer.began, answer)
		lease.keep()
		wait := earlier(later(until-now(), time.Millisecond), longestWait)
		o.WaitMS = milliseconds(wait)
		call.until = until + c.timeout
		// A node that hangs after it has granted the lock must not hide that for long.
		call.wait = earlier(wait, earlier(o.ttl/2, longestPart))
	}
	call.body = o
	var answer *reply
	for answer == nil || answer.Granted == nil || !*answer.Granted {
		undecided = o.RequestID
		if answer, err = c.call(ctx, call); err != nil {
			return nil, err
		}
	}
	if !queue {
		// The lease is younger than this, whichever attempt created it.
		lease.confirm(answer.began, answer)
	}
	held, lost := withCause(ctx)
	if err := lease.hold(ctx, lost); err != nil {
		lost(nil)
		return nil, err
	}
	handle := &handle{lease}
	lock = &Lock{handle: handle, ctx: &lockContext{held, handle}, tokens: make(map[string]int64), first: o.Locks[0].Name}
	runtime.SetFinalizer(handle, func(any) { go lease.forget(held) })
	for _, granted := range answer.Locks {
		lock.tokens[granted.Lock] = granted.Token
	}
	return lock, nil
}

// explain says an error in the words of this client, not of the HTTP API.
func (o *order) explain(err error) error {
	var e *Error
	if !errors.As(err, &e) || e.problem == nil {
		return err
	}
	reason, _, _ := strings.Cut(e.detail, ";")
	switch {
	case hasCode(e, "lock_held", "held_back"):
		return &Error{kind: ErrHeld, Code: e.Code, detail: reason}
	case isWaitOver(e):
		detail := fmt.Sprintf("%s did not become free within %v", o.names(), o.wait)
		if _, why, found := strings.Cut(reason, ": "); found && e.problem.Reason+e.problem.LeaseEnd != "" {
			detail += ": " + why
		}
		return &Error{kind: ErrHeld, Code: e.Code, detail: detail}
	case e.problem.Field == "minimum_hold_ms" && strings.Contains(e.detail, "unknown field"):
		return &Error{kind: ErrRefused, Code: e.Code,
			detail: "the cluster's version does not know MinimumHold: upgrade its nodes, or take the lock without it"}
	}
	return err
}

// Lock is one or several locks that were taken together. It is safe for use by many goroutines.
type Lock struct {
	handle *handle
	ctx    context.Context
	first  string
	tokens map[string]int64
	unlock sync.Once
	result error
}

// handle is what a Lock and its context refer to, and nothing else. When it can be collected, nobody will unlock.
type handle struct{ lease *lease }

// Context ends when the lock is lost or unlocked, or with the context that was given to Lock. It has that one's values.
// With Go 1.20 and later, context.Cause tells why the lock was lost.
func (l *Lock) Context() context.Context { return l.ctx }

// Check returns ErrLost if the lock is lost or unlocked. It reads the clock, so it is right even if the whole process
// stood still until now.
func (l *Lock) Check() error { return l.handle.lease.check() }

// Token returns the fencing token, for what you protect. For several locks, it is that of the first. If the lock is lost,
// it is -1, which is smaller than every fencing token, so that what you protect refuses it.
func (l *Lock) Token() int64 { return l.TokenOf(l.first) }

// TokenOf is Token for one of several locks. It is -1 for a name that is not among them.
func (l *Lock) TokenOf(name string) int64 {
	if token, found := l.tokens[name]; found && l.Check() == nil {
		return token
	}
	return -1
}

// Unlock gives the lock back. It returns ErrLost if the lock was lost before: then somebody else may have had it while you
// worked. If no node confirms it within 3 s, it returns ErrUnavailable and goes on in the background; the lock becomes free
// after its TTL at the latest.
//
// It also does so if ctx has ended. A second call changes nothing and returns the same.
func (l *Lock) Unlock(ctx context.Context) error {
	l.unlock.Do(func() {
		runtime.SetFinalizer(l.handle, nil)
		lost := l.Check()
		l.result = l.handle.lease.end(withoutCancel{ctx})
		if lost != nil {
			l.result = lost
		}
	})
	return l.result
}

// lockContext reads the clock for Err, so that a loop that asks it stops at once after the process stood still.
type lockContext struct {
	context.Context
	handle *handle
}

func (c *lockContext) Err() error {
	_ = c.handle.lease.check()
	return c.Context.Err()
}

// ownLock is the key of a lock's context, which contexts that come from it have too.
type ownLock struct{}

func (c *lockContext) Value(key any) any {
	if key == (ownLock{}) {
		return c
	}
	return c.Context.Value(key)
}

// findOwn returns an error if a lock that was refused would wait for ever, because ctx comes from locks that keep it out. It cannot
// outlast them: they end ctx.
func (c *Client) findOwn(ctx context.Context, o *order) error {
	for _, wanted := range o.Locks {
		permits := 0
		for own := ownOf(ctx); own != nil; own = ownOf(own.Context) {
			lease := own.handle.lease
			if lease.client != c || lease.check() != nil {
				continue
			}
			for _, held := range lease.order.Locks {
				if held.Name != wanted.Name {
					continue
				}
				if held.Limit != nil && wanted.Limit != nil {
					// Others may give their permits back.
					permits += *held.Permits
				}
				if held.Limit == nil || wanted.Limit == nil || permits+*wanted.Permits > *wanted.Limit {
					return &Error{kind: ErrRefused, Code: "already_held", detail: held.Name + ": this context already holds the lock"}
				}
			}
		}
	}
	return nil
}

// ownOf returns the context of the innermost lock from which ctx comes, or nil.
func ownOf(ctx context.Context) *lockContext {
	own, _ := ctx.Value(ownLock{}).(*lockContext)
	return own
}

// withoutCancel is context.WithoutCancel, which Go has since 1.21.
type withoutCancel struct{ context.Context }

func (withoutCancel) Deadline() (time.Time, bool) { return time.Time{}, false }
func (withoutCancel) Done() <-chan struct{}       { return nil }
func (withoutCancel) Err() error                  { return nil }
