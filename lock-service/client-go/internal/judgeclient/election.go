package main

import (
	"context"
	"fmt"
	"sync"

	palisade "example.invalid/palisade/lock-service/client-go"
)

// election is a call of Lead whose work runs until the test ends it, even after a loss.
type election struct {
	client        *palisade.Client
	callbacksFail bool
	// How the work is to end.
	endings chan string

	mutex      sync.Mutex
	terms      int
	leaders    []message
	leadership *palisade.Lock
	end        string
}

func (u *user) lead(r request) error {
	ctx, err := u.beginLock()
	if err != nil {
		return err
	}
	e := &election{client: u.client, callbacksFail: r.CallbacksFail, endings: make(chan string, 1), leaders: []message{}}
	u.election = e
	name, options := lockArguments(r)
	if r.Follows {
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

func (e *election) work(ctx context.Context, leadership *palisade.Lock) error {
	e.mutex.Lock()
	e.terms++
	e.leadership = leadership
	e.mutex.Unlock()
	switch <-e.endings {
	case "fails":
		return errWork
	case "wraps":
		return fmt.Errorf("a task has failed: %w", leadership.Check())
	case "loses_other":
		return e.client.WithLock(ctx, "other", func(held context.Context, _ *palisade.Lock) error {
			<-held.Done()
			return nil
		}, palisade.MaximumHold(1))
	}
	return nil
}

func (e *election) onLeader(leader *palisade.Holder) {
	var seen message
	if leader != nil {
		seen = message{"value": leader.Value, "token": leader.Token}
	}
	e.mutex.Lock()
	defer e.mutex.Unlock()
	if e.leaders = append(e.leaders, seen); e.callbacksFail {
		panic("broken leader callback")
	}
}

func (e *election) state() message {
	e.mutex.Lock()
	defer e.mutex.Unlock()
	isLeader := e.leadership != nil && e.leadership.Check() == nil
	return message{"terms": e.terms, "is_leader": isLeader, "leaders": e.leaders, "end": e.end}
}
