package palisade

import (
	"cmp"
	"context"
	"math/bits"
	"slices"
	"sync"
	"time"
)

const (
	// The shortest time between two looks at all leases. So many leases with different times cause little work.
	shortestLookInterval = 10 * time.Millisecond
	// The longest time for which the timer is set, because timers do not run while the machine is suspended. It also
	// limits the error in the measured length of a pause.
	longestTimer = 250 * time.Millisecond
	// A node refuses a renewal with more leases, or whose leases hold locks with more bytes in their names.
	maxBatchLeases = 1024
	maxBatchBytes  = 1 << 20
)

// renewer is the loop that renews all leases of a client, and notices when their deadlines or maximum holds have
// passed. It never waits for a request or calls the program. Its one timer runs only while there are leases.
//
// A lease may call the renewer while it holds its own mutex, but not the other way round.
type renewer struct {
	client *Client

	mutex  sync.Mutex
	leases map[*lease]bool
	timer  *time.Timer
	// When to look at all leases next, and when that was last done.
	lookAt, lookedAt time.Duration
	pauses           pauses
}

func newRenewer(c *Client) *renewer {
	return &renewer{client: c, leases: make(map[*lease]bool), lookAt: forever, pauses: pauses{dueAt: forever}}
}

// schedule adds the lease if it is new, and makes sure that the loop looks at it at the given time.
func (r *renewer) schedule(l *lease, at time.Duration) {
	r.mutex.Lock()
	defer r.mutex.Unlock()
	r.leases[l] = true
	if at = max(at, r.lookedAt+shortestLookInterval); at < r.lookAt {
		r.lookAt = at
		r.setTimer()
	}
}

func (r *renewer) remove(l *lease) {
	r.mutex.Lock()
	defer r.mutex.Unlock()
	if delete(r.leases, l); len(r.leases) == 0 && r.timer != nil {
		r.lookAt, r.pauses.dueAt = forever, forever
		r.timer.Stop()
	}
}

// setTimer sets the timer for the next look. The caller must hold r.mutex.
func (r *renewer) setTimer() {
	t := now()
	pause := min(r.lookAt-t, longestTimer)
	r.pauses.expect(t, t+max(pause, 0))
	if r.timer == nil {
		r.timer = time.AfterFunc(pause, r.handleTimer)
	} else {
		r.timer.Reset(pause)
	}
}

// handleTimer reports losses, starts the renewals that are due, and schedules each lease again.
func (r *renewer) handleTimer() {
	leases := r.beginLook()
	var ready []readyLease
	isAnyDue := false
	t := now() // Only once, because it is a system call.
	for _, l := range leases {
		l.mutex.Lock()
		if l.wasGranted() && t >= min(l.deadline, l.holdUntil) {
			_ = l.checkLocked() // It reports the loss.
		}
		if l.mayRenew() && t >= l.mayRenewAt {
			ready = append(ready, readyLease{l, l.renewalTimeLimit() - t, bits.Len64(uint64(l.order.ttl.Milliseconds()))})
			isAnyDue = isAnyDue || t >= l.renewAt
		}
		l.mutex.Unlock()
	}
	if isAnyDue {
		fullRequests := countFullRequests(ready)
		for _, batch := range splitIntoBatches(ready) {
			r.startRenewal(batch, fullRequests)
		}
	}
	for _, l := range leases {
		l.mutex.Lock()
		l.schedule()
		l.mutex.Unlock()
	}
	r.endLook()
}

// endLook stops measuring pauses if no lease has set the timer again.
func (r *renewer) endLook() {
	r.mutex.Lock()
	defer r.mutex.Unlock()
	if r.lookAt == forever {
		r.pauses.expect(now(), forever)
	}
}

func (r *renewer) longestPause(since, t time.Duration) time.Duration {
	r.mutex.Lock()
	defer r.mutex.Unlock()
	return r.pauses.longest(since, t)
}

// beginLook returns all leases if it is time to look at them. Otherwise it sets the timer again.
func (r *renewer) beginLook() []*lease {
	r.mutex.Lock()
	defer r.mutex.Unlock()
	if now() < r.lookAt {
		if len(r.leases) > 0 {
			r.setTimer()
		}
		return nil
	}
	r.lookAt, r.lookedAt = forever, now()
	leases := make([]*lease, 0, len(r.leases))
	for l := range r.leases {
		leases = append(leases, l)
	}
	return leases
}

func (r *renewer) startRenewal(batch []readyLease, fullRequests int) {
	renewal := newRenewal(context.Background(), r.client, fullRequests)
	for _, l := range batch {
		l.mutex.Lock()
		if l.mayRenew() {
			renewal.add(l.lease)
		}
		l.mutex.Unlock()
	}
	go renewal.send()
}

// readyLease is a lease that can be renewed now, with the time that its renewal may take.
type readyLease struct {
	*lease
	timeLeft time.Duration
	// Only similar TTLs share a request, because the shortest limits its attempts.
	ttlClass int
}

// splitIntoBatches distributes leases among as few requests as the nodes allow, the most urgent first.
func splitIntoBatches(ready []readyLease) (batches [][]readyLease) {
	slices.SortFunc(ready, func(a, b readyLease) int {
		return cmp.Or(cmp.Compare(a.ttlClass, b.ttlClass), cmp.Compare(a.timeLeft, b.timeLeft))
	})
	for len(ready) > 0 {
		count, bytes := 1, ready[0].bytes
		for ; count < len(ready) && count < maxBatchLeases && ready[count].ttlClass == ready[0].ttlClass; count++ {
			if bytes += ready[count].bytes; bytes > maxBatchBytes {
				break
			}
		}
		batches, ready = append(batches, ready[:count]), ready[count:]
	}
	return batches
}

// countFullRequests returns how many requests the leases fill, by their number or by their locks.
func countFullRequests(ready []readyLease) int {
	bytes := 0
	for _, l := range ready {
		bytes += l.bytes
	}
	if bytes/maxBatchBytes > len(ready)/maxBatchLeases {
		return bytes / maxBatchBytes
	}
	return len(ready) / maxBatchLeases
}

// heldBytes returns how much of maxBatchBytes a lease needs once it holds the locks of o. Each lock counts more than its
// name, so that the reply also stays far below longestReply.
func heldBytes(o *order) int {
	bytes := 0
	for _, lock := range o.Locks {
		if size := len(asSent(lock.Name)) + 64; !o.hasOr {
			bytes += size
		} else if size > bytes {
			bytes = size
		}
	}
	return bytes
}
