package palisadetest

import (
	"slices"
	"sync"
	"time"

	palisade "example.invalid/palisade/lock-service/client-go"
	"example.invalid/palisade/lock-service/client-go/internal/fakelink"
)

// How long the client may take to hand a grant to the program.
const handOverTime = 30 * time.Second

// claim is a request for locks. The client has a lease of its own for each, so a claim also stands for its lease.
type claim struct {
	// It is empty for the claims of FakeCluster.Hold.
	secret string
	names  []string
	// Whether the claim wants only one of names. After the grant, names has only that one.
	isOneOf bool
	owner   string
	// The value of each name. Once the claim is in the table, its mutex guards them.
	values      map[string]*string
	minimumHold time.Duration
	// When the wait ends.
	until time.Time
	// It is nil unless the hold is recorded.
	job *job
	// The fencing token of each name. They are set before decided is closed, unless the job is refused.
	tokens  []int64
	decided chan struct{}
	// lose is set before handedOver is closed.
	lose       fakelink.Lose
	handedOver chan struct{}
}

// table knows who holds and who waits.
type table struct {
	mutex    sync.Mutex
	bySecret map[string]*claim
	holders  map[string]*claim
	queue    []*claim
	// The claim whose minimum hold keeps others from each lock.
	blockers map[string]*claim
	// The newest fencing token of all locks.
	lastToken int64
	// The recorded holds of each lock, newest first.
	histories map[string][]*palisade.RecordedHold
}

func newTable() *table {
	return &table{
		bySecret: map[string]*claim{}, holders: map[string]*claim{}, blockers: map[string]*claim{},
		histories: map[string][]*palisade.RecordedHold{},
	}
}

// add puts the claim into the queue, and grants it if it can. If the claim repeats another one, add returns that one.
func (t *table) add(c *claim) *claim {
	t.mutex.Lock()
	defer t.mutex.Unlock()
	if known := t.bySecret[c.secret]; known != nil {
		return known
	}
	if c.secret != "" {
		t.bySecret[c.secret] = c
	}
	c.decided, c.handedOver = make(chan struct{}), make(chan struct{})
	t.queue = append(t.queue, c)
	t.grantWaiting()
	return c
}

// grantWaiting grants each claim whose locks are free, and not wanted by an earlier one. The caller holds t.mutex.
func (t *table) grantWaiting() {
	t.refuseRunsThatAreOver()
	var waiting []*claim
	wanted := make(map[string]bool)
	isAvailable := func(name string) bool { return t.holders[name] == nil && t.blockers[name] == nil && !wanted[name] }
	for _, c := range t.queue {
		if c.isOneOf {
			for _, name := range c.names {
				if isAvailable(name) {
					c.names = []string{name}
					break
				}
			}
		}
		isFree := true
		for _, name := range c.names {
			isFree = isFree && isAvailable(name)
			wanted[name] = true
		}
		if !isFree {
			waiting = append(waiting, c)
			continue
		}
		for _, name := range c.names {
			t.lastToken++
			t.holders[name] = c
			c.tokens = append(c.tokens, t.lastToken)
		}
		if c.minimumHold > 0 {
			t.startMinimumHold(c)
		}
		if c.job != nil {
			t.beginJob(c)
		}
		close(c.decided)
	}
	t.queue = waiting
}

// startMinimumHold blocks the locks of the claim for others. The caller holds t.mutex.
func (t *table) startMinimumHold(c *claim) {
	for _, name := range c.names {
		t.blockers[name] = c
	}
	time.AfterFunc(c.minimumHold, func() { t.endMinimumHold(c) })
}

func (t *table) endMinimumHold(c *claim) {
	t.mutex.Lock()
	defer t.mutex.Unlock()
	for _, name := range c.names {
		if t.blockers[name] == c {
			delete(t.blockers, name)
		}
	}
	t.grantWaiting()
}

// setValue changes the value of the lock that a lease holds with this fencing token, and returns the lock's name.
func (t *table) setValue(secret string, token int64, value *string) (name string, isHeld bool) {
	t.mutex.Lock()
	defer t.mutex.Unlock()
	if c := t.bySecret[secret]; c != nil {
		for i, own := range c.tokens {
			if own == token {
				c.values[c.names[i]] = value
				return c.names[i], true
			}
		}
	}
	return "", false
}

func (t *table) valueOf(c *claim, name string) *string {
	t.mutex.Lock()
	defer t.mutex.Unlock()
	return c.values[name]
}

// remove ends the wait of the claim, and frees its locks. end is the reason for the history.
func (t *table) remove(c *claim, end string) {
	t.mutex.Lock()
	defer t.mutex.Unlock()
	t.removeLocked(c, end)
}

// removeLocked is like remove, but the caller holds t.mutex.
func (t *table) removeLocked(c *claim, end string) {
	delete(t.bySecret, c.secret)
	for _, name := range c.names {
		if t.holders[name] == c {
			delete(t.holders, name)
			if c.job != nil {
				c.job.hold.End, c.job.hold.EndedUnixMS = end, time.Now().UnixMilli()
			}
		}
	}
	for i, waiting := range t.queue {
		if waiting == c {
			t.queue = append(t.queue[:i], t.queue[i+1:]...)
			break
		}
	}
	t.grantWaiting()
}

func (t *table) find(secret string) *claim {
	t.mutex.Lock()
	defer t.mutex.Unlock()
	return t.bySecret[secret]
}

// holdsOf returns the locks that the claim holds, as in the HTTP API.
func (t *table) holdsOf(c *claim) []object {
	t.mutex.Lock()
	defer t.mutex.Unlock()
	holds := []object{}
	for i, name := range c.names {
		if t.holders[name] == c {
			holds = append(holds, object{"lock": name, "token": c.tokens[i]})
		}
	}
	return holds
}

func (t *table) holderOf(name string) *claim {
	t.mutex.Lock()
	defer t.mutex.Unlock()
	return t.holders[name]
}

func (t *table) countWaiters(name string) (count int) {
	t.mutex.Lock()
	defer t.mutex.Unlock()
	for _, c := range t.queue {
		if slices.Contains(c.names, name) {
			count++
		}
	}
	return count
}

func (t *table) verdict(name string, token int64) string {
	t.mutex.Lock()
	defer t.mutex.Unlock()
	if token > t.lastToken {
		return "unknown"
	}
	if holder := t.holders[name]; holder != nil {
		for i, held := range holder.names {
			if held == name && holder.tokens[i] == token {
				return "current"
			}
		}
	}
	return "superseded"
}

func (t *table) holdForOther(name string) bool {
	c := t.add(&claim{names: []string{name}, owner: "somebody else"})
	if t.holderOf(name) != c {
		t.remove(c, "cancel")
		return false
	}
	return true
}

func (t *table) freeForOther(name string) bool {
	c := t.holderOf(name)
	if c == nil || c.secret != "" {
		return false
	}
	t.remove(c, "release")
	return true
}

// takeAway tells the program of the loss, and then frees all locks of the claim, as a forced release does.
func (t *table) takeAway(name string) bool {
	c := t.holderOf(name)
	if c == nil || c.secret == "" {
		return false
	}
	select {
	case <-c.handedOver:
	case <-time.After(handOverTime):
		return false
	}
	c.lose()
	t.remove(c, "lease_forced")
	return true
}
