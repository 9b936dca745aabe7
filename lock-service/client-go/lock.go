package palisade

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"runtime"
	"strings"
	"sync"
	"sync/atomic"
	"time"
)

// order describes which locks to acquire, and with which options. Its exported fields are the body of the HTTP request.
type order struct {
	Locks         []*lockOrder `json:"locks,omitempty"`
	OneOf         []string     `json:"one_of,omitempty"`
	Value         *string      `json:"value,omitempty"`
	MinimumHoldMS int64        `json:"minimum_hold_ms,omitempty"`
	Owner         string       `json:"owner"`
	TTLMS         int64        `json:"ttl_ms"`
	Lease         string       `json:"lease"`
	RequestID     string       `json:"request_id"`
	WaitMS        int64        `json:"wait_ms"`
	// The fields of a job.
	Lock        *string `json:"lock,omitempty"`
	Once        string  `json:"once,omitempty"`
	MaxAttempts *int    `json:"max_attempts,omitempty"`
	RetryFailed bool    `json:"retry_failed,omitempty"`
	NextDue     *int64  `json:"next_due_unix_ms,omitempty"`

	// When the program's call began.
	since time.Duration
	// Whether the hold is recorded.
	isJob                            bool
	ttl, stopTime, wait, maximumHold time.Duration
	throughOutages                   bool
	metadata                         map[string]string
	// Whether the options Or and And were used. With Or, only one of Locks is wanted, and only it is left after the grant.
	hasOr, hasAnd bool
	onLeader      func(*Holder)
	// Set by Lead if the program uses OnLeader. Otherwise it is nil.
	follower *follower
	// Set by Lead, and cancelled when it returns. Otherwise it is nil.
	campaign context.Context
}

type lockOrder struct {
	Name    string `json:"name"`
	Mode    string `json:"mode,omitempty"`
	Permits *int   `json:"permits,omitempty"`
	Limit   *int   `json:"limit,omitempty"`
}

func (o *order) last() *lockOrder { return o.Locks[len(o.Locks)-1] }

func (o *order) lockNames() []string {
	var names []string
	for _, lock := range o.Locks {
		names = append(names, lock.Name)
	}
	return names
}

func (o *order) names() string {
	if o.hasOr && len(o.Locks) > 1 {
		return fmt.Sprintf("one of %d locks (%s, ...)", len(o.Locks), o.Locks[0].Name)
	}
	return strings.Join(o.lockNames(), ", ")
}

// body returns the body of the HTTP request.
func (o order) body() order {
	if o.hasOr {
		o.Locks, o.OneOf = nil, o.lockNames()
	}
	if o.isJob {
		o.Locks, o.Lock = nil, &o.last().Name
	}
	return o
}

// checkOr returns an error if Or is combined with an option that does not fit it.
func (o *order) checkOr() error {
	for _, lock := range o.Locks {
		if o.hasOr && (o.hasAnd || lock.Mode != "") {
			return errors.New("the option Or does not work with And, Shared or Permits")
		}
	}
	return nil
}

// Option says how to acquire a lock.
type Option func(*order)

// TTL is how long others must wait for the lock if this process dies. Default: 15 s.
func TTL(ttl time.Duration) Option { return func(o *order) { o.ttl = ttl } }

// Wait limits how long to wait for the lock. With zero, the client tries only once. Unlike a deadline of the context,
// Wait does not limit how long you can hold the lock.
func Wait(limit time.Duration) Option { return func(o *order) { o.wait = max(limit, 0) } }

// StopTime is how long your work needs to stop after the lock's context has ended. If renewals fail, the lock counts as
// lost earlier by this time. Default: 1 s.
func StopTime(stopTime time.Duration) Option { return func(o *order) { o.stopTime = stopTime } }

// MinimumHold blocks the lock for other clients for this long after the grant, even if you release or lose it earlier.
// This prevents a short job from running again on a machine whose clock is late. It works only for exclusive locks.
func MinimumHold(hold time.Duration) Option {
	return func(o *order) { o.MinimumHoldMS = milliseconds(hold) }
}

// MaximumHold is the longest time that you may hold the lock. Use it for work that could hang. After this time, the
// lock counts as lost. The client then waits for the [StopTime], and frees the lock. Default: none.
func MaximumHold(hold time.Duration) Option { return func(o *order) { o.maximumHold = hold } }

// OnLeader is an option for [Client.Lead]. The client calls the function with the leader whenever another process has
// become the leader, and with nil when nobody leads. The function must return soon.
func OnLeader(call func(leader *Holder)) Option { return func(o *order) { o.onLeader = call } }

// Value is a text that others can read with [Client.Holders] while the lock is held. [Lock.SetValue] changes it.
func Value(text string) Option { return func(o *order) { o.Value = &text } }

// Owner is a text that shows people who holds this lock. Default: Config.Owner.
func Owner(text string) Option { return func(o *order) { o.Owner = text } }

// Metadata are keys and values that people and tools can read in the lock's lease. They cost one more request.
func Metadata(metadata map[string]string) Option {
	copied := maps.Clone(metadata)
	return func(o *order) { o.metadata = copied }
}

// And adds another lock to the request. The client acquires all locks at once, or none of them.
func And(name string) Option {
	return func(o *order) { o.Locks, o.hasAnd = append(o.Locks, &lockOrder{Name: name}), true }
}

// Or adds alternatives to the request, which may name up to 1,024 locks. The client acquires exactly one of them: the
// first that is free, or else the first that becomes free. [Lock.Name] tells which.
func Or(names ...string) Option {
	return func(o *order) {
		o.hasOr = true
		for _, name := range names {
			o.Locks = append(o.Locks, &lockOrder{Name: name})
		}
	}
}

// Shared acquires a lock in shared mode, so other clients that use Shared can hold it at the same time. It applies to
// the lock that was named last.
func Shared() Option {
	return func(o *order) { *o.last() = lockOrder{Name: o.last().Name, Mode: "shared"} }
}

// Permits acquires count permits of a lock that has limit permits in total. It applies to the lock that was named last.
// All clients must use the same limit. Fencing tokens of permits cannot be compared.
func Permits(count, limit int) Option {
	return func(o *order) {
		*o.last() = lockOrder{Name: o.last().Name, Mode: "permits", Permits: &count, Limit: &limit}
	}
}

// ThroughOutages keeps trying if no node answers, instead of returning ErrUnavailable. The errors are logged. A
// request that has been in the lock's queue for a second keeps trying even without this option. Lead, Once and Record
// always use it.
func ThroughOutages() Option { return func(o *order) { o.throughOutages = true } }

// Lock waits until the lock is free, takes it, and renews it until you call Unlock.
//
// When ctx ends, the wait ends. If you already hold the lock, [Lock.Context] ends, but the lock stays held until you call
// Unlock, because your work may still run. To limit only the wait, use [Wait].
//
// Lock returns ErrHeld if the lock did not become free in time, and ErrUnavailable if no node answers, or if the
// cluster grants no locks yet after a restore. It returns ErrRefused, for example, if the access token may not acquire this lock.
//
// Locks are not reentrant. If ctx is derived from [Lock.Context] of the same lock, Lock returns ErrRefused with the
// code "already_held", because the call would wait for itself forever. With any other context, Lock waits. That
// includes context.WithoutCancel(lock.Context()), unless you add a timeout or a cancellation to it. So give background
// jobs a context that was created before the lock was acquired.
func (c *Client) Lock(ctx context.Context, name string, options ...Option) (*Lock, error) {
	o := c.newOrder(name, options)
	if err := o.checkOr(); err != nil {
		return nil, err
	}
	if err := o.checkJob(); err != nil {
		return nil, err
	}
	if o.stopTime < 0 || o.maximumHold < 0 {
		return nil, errors.New("the StopTime or the MaximumHold is negative")
	}
	// A renewal is due after a third of the TTL. It must have at least half a second before the deadline.
	if safeTime(o.ttl, o.stopTime)-o.ttl/3 < 500*time.Millisecond {
		smallest := (o.stopTime + schedulingMargin + 500*time.Millisecond).Seconds() / (0.99 - 1.0/3)
		return nil, fmt.Errorf("a TTL of %v is too short to stop in %v: use %.1f s or more", o.ttl, o.stopTime, smallest+0.05)
	}
	return c.observeWait(ctx, o, func(waiting context.Context) (*Lock, error) { return c.wait(waiting, ctx, o) })
}

func (c *Client) newOrder(name string, options []Option) *order {
	o := &order{
		Locks: []*lockOrder{{Name: name}}, Owner: c.owner, ttl: 15 * time.Second, stopTime: time.Second, wait: forever,
		since: now(),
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

// Lock is one or several locks that were taken together. It is safe for use by many goroutines.
type Lock struct {
	lease       *lease
	ctx         context.Context
	first       string
	tokens      map[string]int64
	unlock      sync.Once
	result      error
	leakWarning runtime.Cleanup
	// Set when a job's result has freed the lock. A lease that the acquire has created ends with its lock.
	hasLeaseEnded atomic.Bool
	// Has an element while a call of SetValue sends requests. Only that call uses valuePosition.
	updating chan struct{}
	// The position of the grant, or of the last update.
	valuePosition string
	// What the grant says about the run.
	attempt         int
	previousAttempt RunState
}

// warnOfLeak runs when the garbage collector finds a Lock that the program has not unlocked. The lock stays held, because
// the program may rely on it until the process exits.
func warnOfLeak(l *lease) {
	if l.check() == nil {
		// A slow logger must not delay the program's own cleanups.
		go l.client.warn(l.order.names(), ": the lock was leaked without Unlock, and stays held until this process exits")
	}
}

// Context returns a context that ends when the lock is lost or unlocked. It is derived from the context that was given
// to [Client.Lock], so it has the same values and also ends when that context ends. That does not release the lock.
// context.Cause tells why the lock was lost.
func (l *Lock) Context() context.Context { return l.ctx }

// Check returns ErrLost if the lock is lost or unlocked. It reads the clock, so the result is correct even if the whole
// process was paused until now.
func (l *Lock) Check() error { return l.lease.check() }

// Name returns the name of the first lock that was acquired. With [Or], this is the lock that you got.
func (l *Lock) Name() string { return l.first }

// Token returns the fencing token. Pass it to the resource that the lock protects. If you acquired several locks, Token
// returns the fencing token of the first lock. If the lock is lost, Token returns -1. This is smaller than every
// fencing token, so the resource refuses it.
func (l *Lock) Token() int64 { return l.TokenOf(l.first) }

// TokenOf is like Token, for one of several locks. It returns -1 if name is not one of these locks.
func (l *Lock) TokenOf(name string) int64 {
	if token, found := l.tokens[name]; found && l.Check() == nil {
		return token
	}
	return -1
}

// Unlock releases the lock. It returns ErrLost at once if the lock was already lost. In that case, somebody else may have
// held the lock while you worked. If no node confirms the release within 5 s, or before the lock's local deadline, Unlock
// returns ErrUnavailable. In both cases, the release continues in the background, and [Client.Close] waits for it. The
// lock becomes free after its TTL at the latest. Time behind other releases in the client does not count towards the 5 s.
//
// Unlock releases the lock even if ctx has ended. A second call changes nothing and returns the same result.
func (l *Lock) Unlock(ctx context.Context) error {
	l.unlock.Do(func() {
		l.leakWarning.Stop()
		if l.hasLeaseEnded.Load() {
			l.result = l.Check()
			return
		}
		lost := l.Check()
		l.result = l.lease.release(context.WithoutCancel(ctx))
		if lost != nil {
			l.result = lost
		}
	})
	l.lease.reportEnd()
	return l.result
}

// lockContext is the context of a Lock. Its Err method reads the clock. So a loop that calls Err stops at once if the
// lock was lost while the process was paused.
type lockContext struct {
	context.Context
	lease *lease
}

func (c *lockContext) Err() error {
	_ = c.lease.check()
	return c.Context.Err()
}

// lockContextKey is the key under which a lockContext returns itself from Value. Derived contexts inherit this value.
type lockContextKey struct{}

func (c *lockContext) Value(key any) any {
	if key == (lockContextKey{}) {
		return c
	}
	return c.Context.Value(key)
}
