package palisade

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"time"
)

// Work is what WithLock and Lead do while they have the lock. It must return soon after ctx has ended.
type Work func(ctx context.Context, lock *Lock) error

// WithLock acquires the lock, does the work, and releases the lock. It returns the error of the work. If the lock was
// lost, WithLock returns an error that matches ErrLost, even if the work returned nil. In that case, somebody else may
// have held the lock during the work.
func (c *Client) WithLock(ctx context.Context, name string, work Work, options ...Option) (err error) {
	lock, err := c.Lock(ctx, name, options...)
	if err != nil {
		return err
	}
	_, err = lock.run(ctx, work)
	return err
}

// run does the work, records its result if it is a job, and releases the lock. isLost says whether this lock was lost.
// ErrLost alone does not show this, because the work may have acquired and lost another lock.
func (l *Lock) run(ctx context.Context, work Work) (isLost bool, err error) {
	c, isJob := l.lease.client, l.lease.order.isJob
	var endErr error
	defer func() {
		if unlockErr := l.Unlock(ctx); unlockErr != nil && !errors.Is(unlockErr, ErrLost) {
			// Only log the error. The work is done, and the caller must not repeat it because the release failed.
			c.warn(l.first, ": ", unlockErr)
		} else if !isJob { // After finish, Unlock only ends the lease, and its ErrLost says nothing about the work.
			endErr = unlockErr
		}
		var lost *Error
		switch {
		case errors.Is(endErr, ErrLost) && errors.As(endErr, &lost):
			isLost, err = true, &Error{kind: ErrLost, detail: lost.detail, cause: err}
		case err == nil:
			err = endErr
		case endErr != nil:
			c.warn(endErr)
		}
	}()
	if err = work(l.Context(), l); isJob {
		endErr = l.finish(ctx, err)
	}
	return false, err
}

// Lead waits until this process is the leader, and then calls work. If the process loses the leadership, Lead waits and
// calls work again. Lead returns when work returns while the process is still the leader. It keeps trying during
// outages of the cluster.
//
// An error of the work after a loss is only logged. A panic of the work continues. The lease is revoked when the work
// returns, so the work must first wait for its goroutines.
//
// The leader is the holder of the lock. Use [Value] to publish a text about the leader, such as its address. Use
// [OnLeader] to learn who leads.
//
// To resign or to stop waiting, end ctx. Lead returns the error of the work, or the error of ctx if ctx has ended. It
// can also return ErrRefused, for example for a wrong access token.
func (c *Client) Lead(ctx context.Context, name string, work Work, options ...Option) error {
	since := now()
	campaign, stop := context.WithCancel(ctx)
	defer stop()
	options = append(options[:len(options):len(options)], ThroughOutages(), func(o *order) { o.since, o.campaign = since, campaign })
	o := c.newOrder(name, options)
	if o.hasOr {
		return errors.New("the option Or does not work with Lead, because each of the locks would have a leader")
	}
	if o.onLeader != nil {
		f := &follower{client: c, name: name, onLeader: o.onLeader, own: make(map[string]bool)}
		options = append(options, func(o *order) { o.follower = f })
		go f.follow(campaign)
	}
	for {
		lock, err := c.Lock(ctx, name, options...)
		if err != nil {
			return err
		}
		isLost, err := lock.run(ctx, work)
		if !isLost {
			return err
		}
		// The loss is already logged, and the bare error of the lock's context adds nothing.
		if failure := errors.Unwrap(err); failure != nil && failure != context.Canceled {
			c.warn(name, ": the work failed after the leadership was lost: ", failure)
		}
		if ctx.Err() != nil {
			return fmt.Errorf("%w, after the leadership was lost", ctx.Err())
		}
	}
}

// follower tells a program who leads.
type follower struct {
	client   *Client
	name     string
	onLeader func(*Holder)
	mutex    sync.Mutex
	// The ids of the program's own leases. The follower does not report these leases as leaders.
	own map[string]bool
}

func (f *follower) add(l *lease) {
	f.mutex.Lock()
	defer f.mutex.Unlock()
	f.own[l.id] = true
}

func (f *follower) isOwn(leader *Holder) bool {
	f.mutex.Lock()
	defer f.mutex.Unlock()
	return f.own[leader.LeaseID]
}

func (f *follower) report(leader *Holder) {
	f.client.callSafely("OnLeader", func() { f.onLeader(leader) })
}

// follow reports every change of the leader until ctx ends.
func (f *follower) follow(ctx context.Context) {
	var leaderToken int64
	isFailing := false
	for ctx.Err() == nil {
		view, err := f.client.call(ctx, viewRequest(f.name))
		if err != nil {
			if ctx.Err() == nil {
				f.client.logRepeated(!isFailing, "cannot determine the leader of ", f.name, ": ", err)
			}
			isFailing = true
			_ = sleep(ctx, time.Second)
			continue
		}
		isFailing = false
		if len(view.Holders) == 0 && leaderToken != 0 {
			leaderToken = 0
			f.report(nil)
		} else if len(view.Holders) > 0 && view.Holders[0].Token != leaderToken {
			leader := &view.Holders[0]
			leaderToken = leader.Token
			if !f.isOwn(leader) {
				f.report(leader)
			}
		}
		// Wait for the next change. Start at the position of the view, so that no change is missed.
		for event, err := range f.client.Watch(ctx, Events{Lock: f.name, After: view.Position}) {
			if err != nil {
				_ = sleep(ctx, time.Second)
			}
			if err != nil || event.Type != "queued" && event.Type != "wait_ended" {
				break
			}
		}
	}
}
