package palisade_test

import (
	"context"
	"errors"
	"io"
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

// lateRejection is a transport that responds with an error code just when the context is done.
type lateRejection struct {
	ctx  context.Context
	code string
}

func (l lateRejection) RoundTrip(*http.Request) (*http.Response, error) {
	<-l.ctx.Done()
	body := strings.NewReader(`{"code":"` + l.code + `","outcome":"not_applied"}`)
	return &http.Response{StatusCode: http.StatusConflict, Body: io.NopCloser(body)}, nil
}

func TestARejectionAtTheDeadlineKeepsItsKind(t *testing.T) {
	for code, kind := range map[string]error{
		"lock_held": palisade.ErrHeld, "wait_timeout": palisade.ErrHeld, "held_back": palisade.ErrUnavailable,
		"forbidden": palisade.ErrRefused,
	} {
		eventually(t, "the request is sent before its deadline", func() bool {
			ctx, cancel := context.WithTimeout(background, 100*time.Millisecond)
			defer cancel()
			config := palisade.Config{Endpoints: []string{"127.0.0.1"}, HTTPClient: &http.Client{Transport: lateRejection{ctx, code}}}
			_, err := newClient(t, config).Lock(ctx, "a")
			if e, _ := errors.AsType[*palisade.Error](err); e.Code == "" {
				return false
			}
			for _, each := range []error{palisade.ErrHeld, palisade.ErrUnavailable, palisade.ErrRefused} {
				if errors.Is(err, each) != (each == kind) {
					t.Error(err, "; compared with: ", each)
				}
			}
			if errors.Is(err, context.DeadlineExceeded) == (kind == palisade.ErrRefused) {
				t.Error(err)
			}
			return true
		})
	}
}

// atDeadline calls Lock with a context whose deadline passes, until check accepts the error. On a busy machine, a short
// deadline can pass before the client has learned anything.
func atDeadline(t *testing.T, c *palisade.Client, name string, check func(error) bool, options ...palisade.Option) {
	t.Helper()
	var err error
	for _, timeout := range []time.Duration{200 * time.Millisecond, time.Second, 3 * time.Second, 10 * time.Second} {
		ctx, cancel := context.WithTimeout(background, timeout)
		_, err = c.Lock(ctx, name, options...)
		if cancel(); errors.Is(err, context.DeadlineExceeded) && check(err) {
			return
		}
	}
	t.Error(err)
}

func TestAWaitIsHeldAtItsDeadlineAndNamesTheHolder(t *testing.T) {
	t.Parallel()
	c, name := client(t)
	holder := take(t, c, name+"/b", palisade.And(name+"/c"), palisade.Owner("Ada"))
	isHeld := func(err error) bool {
		return errors.Is(err, palisade.ErrHeld) && !errors.Is(err, palisade.ErrUnavailable) && strings.Contains(err.Error(), "held by Ada")
	}
	atDeadline(t, c, name+"/b", isHeld)
	atDeadline(t, c, name+"/a", isHeld, palisade.And(name+"/b"))
	atDeadline(t, c, name+"/c", isHeld, palisade.Or(name+"/b"))
	unlock(t, holder)
}

func TestAWaitIsUnavailableAtItsDeadlineAfterARestoreOrInAnOutage(t *testing.T) {
	t.Parallel()
	const restored = `{"lock":"a","position":"1.0","holders":[],"queue_length":1,"blocked_by":"restored",` +
		`"first_waits_for":{"detail":"restored from a backup"}}`
	for view, reason := range map[string]string{restored: "from a backup", "<html>": "no node could serve"} {
		s := startScript(t, func(got received) (int, string) {
			switch got.path {
			case "/v1/acquire":
				time.Sleep(10 * time.Millisecond)
				return http.StatusConflict, stillWaitingJSON
			case "/v1/locks":
				return http.StatusOK, view
			}
			return http.StatusOK, longJSON
		})
		atDeadline(t, patientClient(t, s), "a", func(err error) bool {
			return !errors.Is(err, palisade.ErrHeld) && errors.Is(err, palisade.ErrUnavailable) && strings.Contains(err.Error(), reason)
		})
	}
}

// revocationGate holds back revocations until it is opened, whatever their timeouts are.
type revocationGate struct {
	next   http.RoundTripper
	opened <-chan struct{}
}

func (g revocationGate) RoundTrip(request *http.Request) (*http.Response, error) {
	if request.URL.Path == "/v1/leases/revoke" {
		<-g.opened
	}
	return g.next.RoundTrip(request)
}

func TestWorkThatHasLostItsLockReturnsBeforeTheRevocation(t *testing.T) {
	node := startNode(t)
	untilLost := func(ctx context.Context, _ *palisade.Lock) error {
		<-ctx.Done()
		return nil
	}
	// The client's own release after the maximum hold comes too late for this test.
	options := []palisade.Option{
		palisade.MaximumHold(time.Millisecond), palisade.StopTime(2 * patience), palisade.TTL(5 * patience),
	}
	for name, call := range map[string]func(*palisade.Client, string) error{
		"WithLock": func(c *palisade.Client, name string) error {
			return c.WithLock(background, name, untilLost, options...)
		},
		"Record": func(c *palisade.Client, name string) error { return c.Record(background, name, untilLost, options...) },
	} {
		t.Run(name, func(t *testing.T) {
			gate, open := context.WithTimeout(background, patience)
			defer open()
			config := node.config()
			config.Transport = func(next http.RoundTripper) http.RoundTripper { return revocationGate{next, gate.Done()} }
			c := newClient(t, config)
			if err := call(c, name); !errors.Is(err, palisade.ErrLost) || gate.Err() != nil {
				t.Fatal(err, "; the gate: ", gate.Err())
			}
			open()
			c.Close()
			if holders := node.view(t, name).Holders; len(holders) > 0 {
				t.Error("Close has not waited for the revocation: ", holders)
			}
		})
	}
}

func TestWrongSettingsAreRefusedBeforeAnythingIsSent(t *testing.T) {
	for _, config := range []palisade.Config{{Token: "a\nb"}, {Token: "a", TokenFile: "b"}, {TokenFile: "/missing"}, {CA: "/missing"}, {CA: "go.mod"}} {
		config.Endpoints = []string{"http://a"}
		if _, err := palisade.New(config); err == nil {
			t.Errorf("%+v is accepted", config)
		}
	}
	client := newClient(t, palisade.Config{Endpoints: []string{"http://127.0.0.1:1"}})
	if _, err := client.Lock(context.Background(), "a", palisade.TTL(2*time.Second)); err == nil || !strings.Contains(err.Error(), "use 2.7 s or more") {
		t.Error(err)
	}
}
