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

func TestALockHasOneHolderAndALaterOneHasALargerToken(t *testing.T) {
	c, name := client(t)
	first := take(t, c, name, palisade.Value("10.0.0.1:80"))
	token := first.Token()
	for _, limit := range []time.Duration{0, 200 * time.Millisecond} {
		_, err := c.Lock(background, name, palisade.Wait(limit))
		if !errors.Is(err, palisade.ErrHeld) || !strings.Contains(err.Error(), "held by tests") {
			t.Error(err)
		}
	}
	holders, err := c.Holders(background, name)
	if err != nil || len(holders) != 1 || holders[0].Owner != "tests" || holders[0].Value != "10.0.0.1:80" || holders[0].Token != token {
		t.Error(holders, err)
	}
	unlock(t, first)
	second := take(t, c, name)
	defer unlock(t, second)
	if second.Token() <= token || first.Token() != -1 || !errors.Is(first.Check(), palisade.ErrLost) || first.Context().Err() == nil {
		t.Error(first, second)
	}
	for token, expected := range map[int64]palisade.Verdict{
		token: palisade.Superseded, second.Token(): palisade.Current, second.Token() + 1000: palisade.Unknown,
	} {
		if verdict, err := c.Fence(background, name, token); verdict != expected {
			t.Error(token, verdict, err)
		}
	}
}

func TestSharedLocksPermitsAndSeveralAtOnce(t *testing.T) {
	c, name := client(t)
	a, b := name+"/a", name+"/b"
	reader := take(t, c, a, palisade.Shared())
	if _, err := c.TryLock(background, b, palisade.And(a)); !errors.Is(err, palisade.ErrHeld) {
		t.Error(err)
	}
	both := take(t, c, b, palisade.And(a), palisade.Shared())
	if both.TokenOf(a) != reader.Token() || both.TokenOf(b) != both.Token() || both.Token() < 1 || both.TokenOf("c") != -1 {
		t.Error(both)
	}
	unlock(t, reader, both)
	two := take(t, c, a, palisade.Permits(2, 3))
	one := take(t, c, a, palisade.Permits(1, 3))
	if _, err := c.TryLock(background, a, palisade.Permits(1, 3)); !errors.Is(err, palisade.ErrHeld) {
		t.Error(err)
	}
	if holders, err := c.Holders(background, a); err != nil || holders[0].Mode != "permits" {
		t.Error(holders, err)
	}
	unlock(t, two, one)
	if _, err := c.TryLock(background, a, palisade.Permits(0, 3)); !errors.Is(err, palisade.ErrRefused) {
		t.Error(err)
	}
}

func TestAMinimumHoldKeepsOthersOut(t *testing.T) {
	c, name := client(t)
	unlock(t, take(t, c, name, palisade.MinimumHold(time.Minute)))
	if _, err := c.TryLock(background, name); !errors.Is(err, palisade.ErrHeld) {
		t.Error(err)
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

func TestTheLeaderLeadsAgainAfterALoss(t *testing.T) {
	node := startNode(t)
	c, name := node.client(t)
	var terms []int64
	err := c.Lead(background, name, func(ctx context.Context, lock *palisade.Lock) error {
		if terms = append(terms, lock.Token()); len(terms) == 1 {
			node.endLease(t, name)
			<-ctx.Done()
		}
		return nil
	}, palisade.TTL(shortTTL))
	if err != nil || len(terms) != 2 || terms[1] <= terms[0] {
		t.Error(terms, err)
	}
}

func TestAWatchReportsEachEventOnceAndGoesOnAfterAnyOfThem(t *testing.T) {
	c, name := client(t)
	unlock(t, take(t, c, name))
	after := "1.0"
	for _, expected := range []string{"granted", "released"} {
		c.Watch(background, palisade.Events{Lock: name, After: after})(func(event palisade.Event, err error) bool {
			if err != nil || event.Type != expected || event.Lock != name {
				t.Error(event, err)
			}
			after = event.Position
			return false
		})
	}
	var last error
	gone := palisade.Events{Prefix: name, After: "1.0@00000000000000000000000000000000"}
	c.Watch(background, gone)(func(_ palisade.Event, err error) bool {
		last = err
		return true
	})
	var refused *palisade.Error
	if !errors.As(last, &refused) || refused.Code != "position_gone" {
		t.Error(last)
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
