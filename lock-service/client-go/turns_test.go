package palisade

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/http"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"
)

// nodeInMemory is a node without sockets, which works with synctest.
type nodeInMemory func(*http.Request) (status int, body string)

func (n nodeInMemory) RoundTrip(request *http.Request) (*http.Response, error) {
	status, body := n(request)
	if status == 0 {
		return nil, io.ErrUnexpectedEOF
	}
	return &http.Response{StatusCode: status, Body: io.NopCloser(strings.NewReader(body))}, nil
}

func (n nodeInMemory) client(t *testing.T) *Client {
	c, err := New(Config{Endpoints: []string{"http://127.0.0.1:7101"}, HTTPClient: &http.Client{Transport: n}, Timeout: Patience})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(c.Close)
	return c
}

// nodeWithHeldLocks grants nothing. It calls onRead before it responds to the read of a lock.
func nodeWithHeldLocks(onRead func(context.Context)) nodeInMemory {
	return func(request *http.Request) (int, string) {
		switch request.URL.Path {
		case "/v1/acquire":
			<-request.Context().Done()
			return 0, ""
		case "/v1/locks":
			onRead(request.Context())
			view := `{"position":"1.0","lock":%q,"holders":[{"token":7}],"queue_length":1,"blocked_by":"held"}`
			return http.StatusOK, fmt.Sprintf(view, request.URL.Query().Get("name"))
		}
		return http.StatusNotFound, `{"code":"lease_not_found"}`
	}
}

func TestABurstOfWaitsLearnsFromOneReadThatTheLockIsHeld(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const callers = 1000
		var reads, held atomic.Int64
		c := nodeWithHeldLocks(func(ctx context.Context) {
			reads.Add(1)
			_ = sleep(ctx, time.Millisecond)
		}).client(t)
		// The second burst must not use the result of the first.
		for burst := int64(1); burst <= 2; burst++ {
			var calls sync.WaitGroup
			for range callers {
				calls.Go(func() {
					ctx, cancel := context.WithTimeout(t.Context(), 500*time.Millisecond)
					defer cancel()
					if _, err := c.Lock(ctx, "a"); errors.Is(err, ErrHeld) && errors.Is(err, context.DeadlineExceeded) {
						held.Add(1)
					}
				})
			}
			calls.Wait()
			if held.Load() != burst*callers || reads.Load() != burst {
				t.Fatalf("burst %d: %d calls got ErrHeld, after %d reads", burst, held.Load(), reads.Load())
			}
		}
	})
}

func TestTheReadsOfManyWaitsAreLimitedAndDelayNoRelease(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var reads atomic.Int64
		c := nodeWithHeldLocks(func(ctx context.Context) {
			reads.Add(1)
			<-ctx.Done()
		}).client(t)
		ctx, cancel := context.WithTimeout(t.Context(), 500*time.Millisecond)
		defer cancel()
		var calls sync.WaitGroup
		defer calls.Wait()
		for number := range 1000 {
			calls.Go(func() { _, _ = c.Lock(ctx, fmt.Sprint(number)) })
		}
		time.Sleep(400 * time.Millisecond)
		if reads.Load() != maxRequests {
			t.Errorf("%d reads are running", reads.Load())
		}
		began := time.Now()
		if err := c.newLease(&order{}).revoke(t.Context(), "", now(), Patience); err != nil || time.Since(began) > 0 {
			t.Errorf("the release took %v: %v", time.Since(began), err)
		}
	})
}

func TestTheTimeUntilTheFirstTurnCountsAgainstTheWait(t *testing.T) {
	const delay = 20 * time.Millisecond
	// synctest does not replace now, so real time has to pass.
	realTime := time.NewTicker(time.Millisecond)
	defer realTime.Stop()
	letDelayPass := func() {
		for until := now() + delay; now() < until; {
			<-realTime.C
		}
	}
	for wait, most := range map[time.Duration]time.Duration{delay: time.Millisecond, time.Hour: time.Hour - delay} {
		synctest.Test(t, func(t *testing.T) {
			var sent []int64
			c := nodeInMemory(func(request *http.Request) (int, string) {
				if request.URL.Path != "/v1/acquire" {
					return http.StatusNotFound, `{"code":"lease_not_found"}`
				}
				var body order
				if err := json.NewDecoder(request.Body).Decode(&body); err != nil {
					t.Error(err)
				}
				letDelayPass()
				switch sent = append(sent, body.WaitMS); len(sent) {
				case 1:
					return 0, ""
				case 2:
					return http.StatusAccepted, `{"code":"still_waiting","granted":false}`
				}
				return http.StatusGone, `{"code":"lease_ended","lease_end":"lease_revoked_by_id"}`
			}).client(t)
			for range maxRequests {
				c.requests <- struct{}{}
			}
			var call sync.WaitGroup
			call.Go(func() { _, _ = c.Lock(t.Context(), "a", Wait(wait)) })
			synctest.Wait()
			letDelayPass()
			<-c.requests
			call.Wait()
			time.Sleep(2 * probeInterval) // The goroutine that probes the node must end within the bubble.
			if len(sent) != 3 || sent[0] < 1 || sent[0] > most.Milliseconds() || slices.Min(sent) != slices.Max(sent) {
				t.Errorf("a wait of %v sent wait_ms %v, want three times the same, from 1 to %d", wait, sent, most.Milliseconds())
			}
		})
	}
}

func TestADeadlineAtAFullQueueReportsTheLockAsHeld(t *testing.T) {
	waitAtAFullQueue(t)
}

func TestAFullQueueIsNoOutage(t *testing.T) {
	waitAtAFullQueue(t, ThroughOutages())
}

func waitAtAFullQueue(t *testing.T, options ...Option) {
	synctest.Test(t, func(t *testing.T) {
		c := nodeInMemory(func(request *http.Request) (int, string) {
			var body order
			if request.Body == nil || json.NewDecoder(request.Body).Decode(&body) != nil || body.WaitMS == 0 {
				return http.StatusConflict, `{"code":"lock_held"}`
			}
			return http.StatusServiceUnavailable, `{"code":"limit_reached","retryable":true,"retry_after_ms":5000}`
		}).client(t)
		ctx, cancel := context.WithTimeout(t.Context(), 3*time.Second)
		defer cancel()
		_, err := c.Lock(ctx, "a", options...)
		time.Sleep(2 * probeInterval)
		if !errors.Is(err, ErrHeld) || !errors.Is(err, context.DeadlineExceeded) {
			t.Errorf("got %v, want a held lock and the context's error", err)
		}
	})
}

func TestAWaitThatEndsWithoutAReasonTriesWithoutWaiting(t *testing.T) {
	const (
		fullQueue = `{"code":"limit_reached","outcome":"not_applied"}`
		held      = `{"code":"lock_held"}`
		revoked   = `{"code":"lease_ended","lease_end":"lease_revoked_by_id"}`
	)
	for _, test := range []struct {
		wait      time.Duration
		responses []string
		want      error
	}{
		{time.Hour, []string{fullQueue, held, fullQueue, held, revoked}, ErrRefused},
		{time.Hour, []string{fullQueue, fullQueue}, ErrRefused},
		{time.Nanosecond, []string{`{"code":"lease_ended","lease_end":"lease_expired"}`, `{"code":"held_back"}`}, ErrUnavailable},
	} {
		synctest.Test(t, func(t *testing.T) {
			sent := 0
			c := nodeInMemory(func(request *http.Request) (int, string) {
				if request.URL.Path != "/v1/acquire" {
					return http.StatusNotFound, `{"code":"lease_not_found"}`
				}
				var body order
				if err := json.NewDecoder(request.Body).Decode(&body); err != nil {
					t.Error(err)
				}
				if waits := body.WaitMS > 0; waits != (sent%2 == 0) {
					t.Errorf("request %d has wait_ms %d", sent, body.WaitMS)
				}
				sent++
				return http.StatusConflict, test.responses[min(sent, len(test.responses))-1]
			}).client(t)
			_, err := c.Lock(t.Context(), "a", Wait(test.wait))
			time.Sleep(2 * probeInterval)
			if !errors.Is(err, test.want) || sent != len(test.responses) {
				t.Errorf("got %v after %d of the responses %v, want %v", err, sent, test.responses, test.want)
			}
		})
	}
}
