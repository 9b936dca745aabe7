package palisade

import (
	"context"
	"sync/atomic"
	"time"
)

const (
	// How long before a context's deadline the client first reads the lock, at most.
	earliestObstacleRead = time.Second
	// A read that begins later than this before the deadline is unlikely to get its response.
	latestObstacleRead = 2 * time.Millisecond
)

// obstacle finds out why a wait is not granted, shortly before the deadline of its context. A node gives the reason only
// when the wait times out there, and without it a lock that is held looks like a cluster that is unavailable.
type obstacle struct {
	timer *time.Timer
	// The error that an acquire without a wait would have got, or nil.
	refusal atomic.Pointer[Error]
	isOver  atomic.Bool
}

// watchObstacle sends nothing unless the wait lasts almost until the deadline. Call stop after the wait.
func (c *Client) watchObstacle(ctx context.Context, name string) *obstacle {
	b := &obstacle{}
	deadline, found := ctx.Deadline()
	if !found {
		return b
	}
	lead := min(time.Until(deadline)/2, earliestObstacleRead)
	b.timer = time.AfterFunc(time.Until(deadline)-lead, func() {
		// On a slow cluster, the request may not be in the queue yet. So read again.
		for ; lead >= latestObstacleRead && sleep(ctx, time.Until(deadline)-lead) == nil && !b.isOver.Load(); lead /= 2 {
			if view, err := c.readObstacle(ctx, name); err == nil && view.QueueLength > 0 && view.BlockedBy != "" {
				b.refusal.Store(refusalIn(view))
				return
			}
		}
	})
	return b
}

// obstacleRead is a read of a lock, which all waits for this lock share.
type obstacleRead struct {
	// It is closed when view and err are set.
	done chan struct{}
	view *reply
	err  error
}

// readObstacle reads a lock, or joins the read of it that is running. That read ends with the context of the wait that
// began it. The other waits then get an error, and read again later.
func (c *Client) readObstacle(ctx context.Context, name string) (*reply, error) {
	stored, isRunning := c.obstacleReads.LoadOrStore(name, &obstacleRead{done: make(chan struct{})})
	read := stored.(*obstacleRead)
	if !isRunning {
		r := viewRequest(name)
		r.isObstacleRead = true
		read.view, read.err = c.call(ctx, r)
		c.obstacleReads.Delete(name)
		close(read.done)
	}
	select {
	case <-read.done:
		return read.view, read.err
	case <-ctx.Done():
		return nil, ctx.Err()
	}
}

func (b *obstacle) stop() {
	if b.timer != nil {
		b.timer.Stop()
		b.isOver.Store(true)
	}
}

// refusalIn returns why the waiters of a lock are not granted it.
func refusalIn(view *reply) *Error {
	problem := &reply{Code: "lock_held", Reason: view.BlockedBy, Detail: view.Lock + " is not free"}
	if view.BlockedBy == "restored" {
		problem.Code = "held_back"
	}
	// It is absent if it is about a lock that the access token may not read.
	if view.FirstWaitsFor != nil {
		problem.Detail = view.FirstWaitsFor.Detail
	}
	return refused(problem, false)
}
