package palisade

import (
	"context"
	"errors"
	"net"
	"net/http"
	"net/http/httptest"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"
)

// fakeDNS is a resolver for a.test and b.test, and a dialer that uses it. A server listens at 127.0.0.1.
type fakeDNS struct {
	names *hostNames
	port  string
	// The address of both names. Lookups fail while it is empty, and hang while the gate is locked.
	address atomic.Value
	gate    sync.RWMutex
	// How many lookups of b.test have begun, and how many have got an address.
	lookups, answers atomic.Int32
}

func newFakeDNS(t *testing.T, address string) *fakeDNS {
	server := httptest.NewServer(http.NotFoundHandler())
	t.Cleanup(server.Close)
	d := &fakeDNS{}
	_, d.port, _ = net.SplitHostPort(server.Listener.Addr().String())
	d.address.Store(address)
	d.names = newHostNames([]string{"http://a.test:" + d.port, "http://b.test:" + d.port})
	d.names.lookUp = d.lookUp
	return d
}

func (d *fakeDNS) lookUp(_ context.Context, host string) ([]string, error) {
	if host == "b.test" {
		d.lookups.Add(1)
	}
	d.gate.RLock()
	defer d.gate.RUnlock()
	address := d.address.Load().(string)
	if address == "" {
		return nil, errors.New("no such name")
	}
	if host == "b.test" {
		d.answers.Add(1)
	}
	return []string{address}, nil
}

// connect opens a new connection.
func (d *fakeDNS) connect(host string) error {
	ctx, cancel := context.WithTimeout(context.Background(), connectTime)
	defer cancel()
	c, err := d.names.DialContext(ctx, "tcp", host+":"+d.port)
	if err != nil {
		return err
	}
	return c.Close()
}

// connectUntil opens connections until isDone. Each must succeed.
func (d *fakeDNS) connectUntil(t *testing.T, host string, isDone func() bool) {
	t.Helper()
	Eventually(t, "enough connections were opened", func() bool {
		if err := d.connect(host); err != nil {
			t.Fatal(err)
		}
		return isDone()
	})
}

func TestDialReachesAnUnusedNodeWhileNamesFail(t *testing.T) {
	t.Parallel()
	began := time.Now()
	dns := newFakeDNS(t, "127.0.0.1")
	dns.connectUntil(t, "a.test", func() bool { return dns.answers.Load() > 0 })
	dns.address.Store("")
	dns.connectUntil(t, "b.test", func() bool { return dns.lookups.Load() >= 3 })
	if took := time.Since(began); took < 2*lookupInterval {
		t.Errorf("three lookups in %v", took)
	}
}

func TestDialDoesNotWaitForALookupThatHangs(t *testing.T) {
	t.Parallel()
	dns := newFakeDNS(t, "127.0.0.1")
	dns.connectUntil(t, "b.test", func() bool { return true })
	dns.gate.Lock()
	defer dns.gate.Unlock()
	began := time.Now()
	dns.connectUntil(t, "b.test", func() bool { return time.Since(began) > 3*lookupInterval && dns.lookups.Load() > 1 })
	if lookups := dns.lookups.Load(); lookups != 2 {
		t.Errorf("%d lookups instead of 2", lookups)
	}
}

func TestDialUsesAChangedAddress(t *testing.T) {
	t.Parallel()
	dns := newFakeDNS(t, "127.0.0.2")
	if dns.connect("a.test") == nil {
		t.Fatal("nothing listens at the first address")
	}
	dns.address.Store("127.0.0.1")
	Eventually(t, "the new address is used", func() bool { return dns.connect("a.test") == nil })
}

func TestDialReportsAnUnknownNameAsNotSent(t *testing.T) {
	t.Parallel()
	failure := noReplyFor(newFakeDNS(t, "").connect("a.test"))
	if failure.arrived || !strings.Contains(failure.reason, "no such name") {
		t.Errorf("%+v", failure)
	}
}

// synctest also fails this test if a dial outlives the call.
func TestDialAnyKeepsWaitingForASlowAddress(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		lastFailed := make(chan struct{})
		conn, err := dialAny(context.Background(), []string{"silent", "slow", "refusing"},
			func(ctx context.Context, address string) (net.Conn, error) {
				switch address {
				case "silent":
					<-ctx.Done()
				case "slow":
					<-lastFailed
					conn, _ := net.Pipe()
					return conn, nil
				default:
					close(lastFailed)
				}
				return nil, net.ErrClosed
			})
		if err != nil {
			t.Fatal(err)
		}
		conn.Close()
	})
}
