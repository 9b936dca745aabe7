package palisade

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"math/rand/v2"
	"runtime"
	"strings"
	"sync"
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
// request that is already in the lock's queue keeps trying even without this option. Lead, Once and Record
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

// Lock is one or several locks that were taken together. It is safe for use by many goroutines.
type Lock struct {
	lease       *lease
	ctx         context.Context
	first       string
	tokens      map[string]int64
	unlock      sync.Once
	result      error
	leakWarning runtime.Cleanup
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

// checkSelfDeadlock returns an error if ctx is derived from locks that block the locks in o. Such a wait could never
// succeed, because releasing the blocking locks also ends ctx. refusal is the cluster's reason why o was not granted.
func (c *Client) checkSelfDeadlock(ctx context.Context, o *order, refusal error) error {
	var e *Error
	errors.As(refusal, &e)
	var blocked []string
	for _, wanted := range o.Locks {
		isObstacle := len(o.Locks) == 1 || e.problem.Lock == asSent(wanted.Name)
		if c.isBlockedByContext(ctx, wanted, isObstacle) {
			blocked = append(blocked, wanted.Name)
		}
	}
	if len(blocked) == 0 || o.hasOr && len(blocked) < len(o.Locks) {
		return nil
	}
	return &Error{kind: ErrRefused, Code: "already_held", detail: blocked[0] + ": this context already holds the lock"}
}

// isBlockedByContext reports whether ctx is derived from locks that leave no room for wanted. isObstacle says
// whether the cluster has refused because of this lock. A shared lock then has a waiter, who waits for ctx.
func (c *Client) isBlockedByContext(ctx context.Context, wanted *lockOrder, isObstacle bool) bool {
	permits := 0
	for own := innermostLockContext(ctx); own != nil; own = innermostLockContext(own.Context) {
		lease := own.lease
		if lease.client != c || lease.check() != nil {
			continue
		}
		for _, held := range lease.order.Locks {
			if held.Name != wanted.Name || held.Mode == "shared" && wanted.Mode == "shared" && !isObstacle {
				continue
			}
			if held.Limit != nil && wanted.Limit != nil {
				// Count only the permits of ctx, because other holders may release theirs.
				permits += *held.Permits
			}
			if held.Limit == nil || wanted.Limit == nil || permits+*wanted.Permits > *wanted.Limit {
				return true
			}
		}
	}
	return false
}

// innermostLockContext returns the nearest lockContext from which ctx is derived, or nil. A context that never ends,
// such as one of context.WithoutCancel, has the values of a lockContext, but outlives the hold.
func innermostLockContext(ctx context.Context) *lockContext {
	if ctx.Done() == nil {
		return nil
	}
	own, _ := ctx.Value(lockContextKey{}).(*lockContext)
	return own
}
