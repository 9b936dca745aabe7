package palisade_test

import (
	"context"
	"errors"
	"net/http"
	"net/http/httptest"
	"net/http/httputil"
	"net/url"
	"sync/atomic"
	"testing"

	palisade "example.invalid/palisade/lock-service/client-go"
)

// gateway forwards to a node, except during an outage.
type gateway struct {
	*httptest.Server
	isDown   atomic.Bool
	failures atomic.Int32
}

func newGateway(t *testing.T, node realNode) *gateway {
	target, err := url.Parse(node.Endpoint)
	if err != nil {
		t.Fatal(err)
	}
	g, proxy := &gateway{}, httputil.NewSingleHostReverseProxy(target)
	g.Server = httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if !g.isDown.Load() {
			proxy.ServeHTTP(w, r)
			return
		}
		if r.URL.Path != "/healthz" {
			g.failures.Add(1)
		}
		w.WriteHeader(http.StatusBadGateway)
	}))
	t.Cleanup(g.Close)
	return g
}

func TestCloseStopsStandbysAndWatchesOnlyDuringAnOutage(t *testing.T) {
	for name, closesInOutage := range map[string]bool{"before": false, "during": true} {
		t.Run(name, func(t *testing.T) {
			node := startNode(t)
			held := take(t, newClient(t, node.config()), "a")
			g := newGateway(t, node)
			c := newClient(t, palisade.Config{Endpoints: []string{g.URL}, Timeout: patience})
			ctx, cancel := context.WithTimeout(background, patience)
			defer cancel()
			results := make(chan error, 2)
			var isWatching atomic.Bool
			go func() { results <- c.Lead(ctx, "a", func(context.Context, *palisade.Lock) error { return nil }) }()
			go c.Watch(ctx, palisade.Events{Lock: "a", After: "1.0"})(func(event palisade.Event, err error) bool {
				if event.Type == "queued" {
					isWatching.Store(true)
				}
				if err != nil || event.Type == "released" {
					results <- err
					return false
				}
				return true
			})
			eventually(t, "both calls wait", isWatching.Load)
			if !closesInOutage {
				c.Close()
			}
			g.isDown.Store(true)
			g.CloseClientConnections()
			eventually(t, "the calls retry or fail", func() bool { return g.failures.Load() >= 6 || len(results) > 0 })
			var expected error
			if closesInOutage {
				expected = palisade.ErrUnavailable
				c.Close()
			} else {
				g.isDown.Store(false)
			}
			unlock(t, held)
			for _, err := range []error{<-results, <-results} {
				if !errors.Is(err, expected) || ctx.Err() != nil {
					t.Error(err)
				}
			}
			g.isDown.Store(false)
		})
	}
}
