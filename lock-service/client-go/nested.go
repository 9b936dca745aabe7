package palisade

import (
	"context"
	"errors"
	"slices"
)

// mayBlockItself reports whether ctx is derived from locks that can be in the way of those in o.
func (c *Client) mayBlockItself(ctx context.Context, o *order) bool {
	isBlocked := func(wanted *lockOrder) bool { return c.isBlockedByContext(ctx, wanted, true) }
	if o.hasOr {
		return !slices.ContainsFunc(o.Locks, func(wanted *lockOrder) bool { return !isBlocked(wanted) })
	}
	return slices.ContainsFunc(o.Locks, isBlocked)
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
