package palisade_test

import (
	"context"
	"errors"
	"net/http"
	"strings"
	"testing"
	"time"

	palisade "example.invalid/palisade/lock-service/client-go"
)

var background = context.Background()

func take(t testing.TB, c *palisade.Client, name string, options ...palisade.Option) *palisade.Lock {
	t.Helper()
	ctx, cancel := context.WithCancel(background)
	t.Cleanup(cancel)
	lock, err := c.Lock(ctx, name, options...)
	if err != nil {
		t.Fatal(err)
	}
	return lock
}

func unlock(t testing.TB, locks ...*palisade.Lock) {
	t.Helper()
	for _, lock := range locks {
		if err := lock.Unlock(background); err != nil {
			t.Fatal(err)
		}
	}
}

func TestAnUnlockedLockHasNoTokenAndAnEndedContext(t *testing.T) {
	lock := take(t, patientClient(t, inTurn(t, longJSON)), "a")
	if lock.TokenOf("other") != -1 {
		t.Error(lock)
	}
	unlock(t, lock)
	if lock.Token() != -1 || !errors.Is(lock.Check(), palisade.ErrLost) || lock.Context().Err() == nil {
		t.Error(lock)
	}
}

func TestALossEndsTheContextTheTokenAndTheWork(t *testing.T) {
	node := startNode(t)
	c, name := node.client(t)
	failure := errors.New("the work's own error")
	err := c.WithLock(background, name, func(ctx context.Context, lock *palisade.Lock) error {
		node.endLease(t, name)
		<-ctx.Done()
		if lock.Token() != -1 || !errors.Is(lock.Check(), palisade.ErrLost) {
			t.Error(lock.Token(), lock.Check())
		}
		return failure
	}, palisade.TTL(shortTTL))
	if !errors.Is(err, palisade.ErrLost) || !errors.Is(err, failure) || !strings.Contains(err.Error(), "its lease expired or was revoked") {
		t.Error(err)
	}
}

func TestAWaiterLeavesTheQueueWhenItsContextEnds(t *testing.T) {
	node := startNode(t)
	c, name := node.client(t)
	holder := take(t, c, name)
	for _, expected := range []error{context.Canceled, context.DeadlineExceeded} {
		ctx, cancel := context.WithCancel(background)
		if expected == context.DeadlineExceeded {
			ctx, cancel = context.WithTimeout(background, 300*time.Millisecond)
		}
		result := make(chan error)
		go func() {
			_, err := c.Lock(ctx, name)
			result <- err
		}()
		if expected == context.Canceled {
			eventually(t, "it waits", func() bool { return len(node.view(t, name).Queue) == 1 })
			cancel()
		}
		err := <-result
		cancel()
		if !errors.Is(err, expected) || errors.Is(err, palisade.ErrHeld) != (expected == context.DeadlineExceeded) || strings.Contains(err.Error(), "wait_ms") {
			t.Error(err)
		}
		eventually(t, "it has left the queue", func() bool { return len(node.view(t, name).Queue) == 0 })
	}
	// The holder's context has also ended, but Unlock still frees the lock.
	ctx, cancel := context.WithCancel(background)
	cancel()
	if err := holder.Unlock(ctx); err != nil {
		t.Error(err)
	}
	if holders := node.view(t, name).Holders; len(holders) != 0 {
		t.Error(holders)
	}
}

func TestTheTransportCanBeWrappedAndSeesTheContextOfTheCall(t *testing.T) {
	type key struct{}
	var traced []string
	wrap := func(base http.RoundTripper) http.RoundTripper {
		return transport(func(r *http.Request) (*http.Response, error) {
			if r.Context().Value(key{}) == "trace" {
				traced = append(traced, r.URL.Path)
			}
			return base.RoundTrip(r)
		})
	}
	config := startNode(t).config()
	config.Transport = wrap
	c := newClient(t, config)
	ctx := context.WithValue(background, key{}, "trace")
	lock, err := c.Lock(ctx, t.Name())
	if err != nil {
		t.Fatal(err)
	}
	if err := lock.Unlock(ctx); err != nil {
		t.Fatal(err)
	}
	if strings.Join(traced, " ") != "/v1/acquire /v1/leases/revoke" {
		t.Error(traced)
	}
}

type transport func(*http.Request) (*http.Response, error)

func (t transport) RoundTrip(r *http.Request) (*http.Response, error) { return t(r) }
