package main

import (
	"context"
	"fmt"
	"sync"
	"time"

	palisade "example.invalid/palisade/lock-service/client-go"
)

// tally counts the calls of many workers that use one client.
type tally struct {
	mutex         sync.Mutex
	calls, errors int
	longest       time.Duration
	messages      []string
	// When each lock was granted last, and the longest time between two grants of one lock.
	granted    map[string]time.Time
	longestGap time.Duration
}

// call runs one acquire or release, and counts it. If isWait is true, it ignores the duration, because the wait for
// other holders says nothing about the client.
func (t *tally) call(isWait bool, do func() error) bool {
	begin := time.Now()
	err := do()
	t.mutex.Lock()
	defer t.mutex.Unlock()
	t.calls++
	if took := time.Since(begin); took > t.longest && !isWait {
		t.longest = took
	}
	if err == nil {
		return true
	}
	t.errors++
	for _, known := range t.messages {
		if known == err.Error() {
			return false
		}
	}
	if len(t.messages) < 5 {
		t.messages = append(t.messages, err.Error())
	}
	return false
}

// grant measures the time since the previous grant of the lock.
func (t *tally) grant(name string) {
	t.mutex.Lock()
	defer t.mutex.Unlock()
	now := time.Now()
	if before, found := t.granted[name]; found && now.Sub(before) > t.longestGap {
		t.longestGap = now.Sub(before)
	}
	t.granted[name] = now
}

func (t *tally) answer() message {
	t.mutex.Lock()
	defer t.mutex.Unlock()
	return message{
		"calls": t.calls, "errors": t.errors, "longest_ms": t.longest.Milliseconds(), "messages": append([]string{}, t.messages...),
	}
}

// together runs work(0) to work(count-1) at the same time, and waits until all have returned.
func together(count int, work func(number int)) {
	var running sync.WaitGroup
	for number := range count {
		running.Go(func() { work(number) })
	}
	running.Wait()
}

// tasks lets many workers acquire and release locks. If there are fewer locks than workers, the workers queue.
func (u *user) tasks(r request) any {
	if r.Workers < 1 || r.Locks < 1 {
		return usage("tasks needs workers and locks")
	}
	isShared := r.Locks < r.Workers
	t := &tally{granted: make(map[string]time.Time)}
	until := time.Now().Add(time.Duration(r.MS) * time.Millisecond)
	together(r.Workers, func(worker int) {
		name := fmt.Sprintf("%s%d", r.Prefix, worker%r.Locks)
		for time.Now().Before(until) {
			var lock *palisade.Lock
			isHeld := t.call(isShared, func() (err error) {
				lock, err = u.client.Lock(context.Background(), name)
				return err
			})
			if isHeld {
				t.grant(name)
				t.call(false, func() error { return lock.Unlock(context.Background()) })
			}
		}
	})
	answer := t.answer()
	if isShared {
		answer["longest_gap_ms"] = t.longestGap.Milliseconds()
	}
	return answer
}

// takeMany acquires locks and keeps them until giveBack.
func (u *user) takeMany(r request) any {
	t := &tally{}
	together(r.Count, func(number int) {
		t.call(false, func() error {
			options := []palisade.Option{palisade.TTL(time.Duration(r.TTLMS) * time.Millisecond)}
			if r.TimeoutMS != nil {
				options = append(options, palisade.Wait(time.Duration(*r.TimeoutMS)*time.Millisecond))
			}
			for _, other := range r.And {
				options = append(options, palisade.And(other))
			}
			lock, err := u.client.Lock(context.Background(), fmt.Sprintf("%s%d", r.Prefix, number), options...)
			if err != nil {
				return err
			}
			u.mutex.Lock()
			defer u.mutex.Unlock()
			u.kept = append(u.kept, lock)
			return nil
		})
	})
	return t.answer()
}

// countHeld says how many of the locks that takeMany acquired are still held.
func (u *user) countHeld() any {
	u.mutex.Lock()
	defer u.mutex.Unlock()
	held := 0
	for _, lock := range u.kept {
		if lock.Check() == nil {
			held++
		}
	}
	return message{"held": held}
}

// giveBack releases all locks that takeMany acquired, at the same time.
func (u *user) giveBack() any {
	u.mutex.Lock()
	locks := u.kept
	u.kept = nil
	u.mutex.Unlock()
	t := &tally{}
	together(len(locks), func(number int) {
		t.call(false, func() error { return locks[number].Unlock(context.Background()) })
	})
	return t.answer()
}
