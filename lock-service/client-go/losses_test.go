package palisade_test

import (
	"context"
	"errors"
	"net/http"
	"testing"
	"time"

	palisade "example.invalid/palisade/lock-service/client-go"
)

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
