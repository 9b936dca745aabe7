package main

import (
	"context"
	"fmt"
	"sync"

	palisade "example.invalid/palisade/lock-service/client-go"
)

// election is a call of Lead whose work runs until the test ends it, even after a loss.
type election struct {
	// How the work is to end.
	endings chan string

	mutex                sync.Mutex
	terms, leaderReports int
	leadership           *palisade.Lock
	end                  string
}

func (u *user) lead(r request) error {
	ctx, err := u.beginLock()
	if err != nil {
		return err
	}
	e := &election{endings: make(chan string, 1)}
	u.election = e
	name, options := lockArguments(r)
	if r.CallbacksFail {
		options = append(options, palisade.OnLeader(e.onLeader))
	}
	go func() {
		end := "returned"
		if err := u.client.Lead(ctx, name, e.work, options...); err != nil {
			end = kind(err)
		}
		e.mutex.Lock()
		defer e.mutex.Unlock()
		e.end = end
	}()
	return nil
}

func (e *election) work(_ context.Context, leadership *palisade.Lock) error {
	e.mutex.Lock()
	e.terms++
	e.leadership = leadership
	e.mutex.Unlock()
	switch <-e.endings {
	case "fails":
		return errWork
	case "wraps":
		return fmt.Errorf("a task has failed: %w", leadership.Check())
	}
	return nil
}

func (e *election) onLeader(*palisade.Holder) {
	e.mutex.Lock()
	defer e.mutex.Unlock()
	e.leaderReports++
	panic("broken leader callback")
}

func (e *election) state() message {
	e.mutex.Lock()
	defer e.mutex.Unlock()
	isLeader := e.leadership != nil && e.leadership.Check() == nil
	return message{"terms": e.terms, "is_leader": isLeader, "leader_reports": e.leaderReports, "end": e.end}
}
