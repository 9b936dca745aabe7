package palisade_test

import (
	"net/http"
	"runtime"
	"strings"
	"sync/atomic"
	"testing"

	palisade "example.invalid/palisade/lock-service/client-go"
)

// A grant that lasts, and whose renewals are due every 3 s.
const oftenJSON = `{"ttl_ms":60000,"renew_after_ms":1,"granted":true}`

// secrets returns the leases of a renewal.
func (r received) secrets() []any {
	if leases, isBatch := r.body["leases"].([]any); isBatch {
		return leases
	}
	return []any{r.body["lease"]}
}

func takeMany(t *testing.T, c *palisade.Client, count int, options ...palisade.Option) (locks []*palisade.Lock) {
	for len(locks) < count {
		locks = append(locks, take(t, c, "a", options...))
	}
	return locks
}

// timesRenewed counts the requests that named each lease.
func (s *script) timesRenewed() map[any]int {
	times := make(map[any]int)
	for _, got := range s.to("/v1/renew") {
		for _, secret := range got.secrets() {
			times[secret]++
		}
	}
	return times
}

func TestALoggerThatHangsStopsNoRenewal(t *testing.T) {
	t.Parallel()
	var isLogging atomic.Bool
	var confirmed atomic.Int64
	s := startScript(t, func(got received) (int, string) {
		if got.path == "/v1/renew" && !isLogging.Load() {
			return http.StatusServiceUnavailable, `{"code":"no_leader","retryable":true}`
		} else if got.path == "/v1/renew" {
			confirmed.Add(1)
		}
		return http.StatusOK, oftenJSON
	})
	end := make(chan struct{})
	defer close(end)
	lock := take(t, newClient(t, palisade.Config{Endpoints: s.urls, Log: func(...any) {
		isLogging.Store(true)
		<-end
	}}), "a")
	eventually(t, "it is renewed", func() bool { return confirmed.Load() > 0 })
	unlock(t, lock)
}

func TestNoRenewalRunsAfterTheLastUnlock(t *testing.T) {
	s := startScript(t, func(got received) (int, string) {
		if got.path == "/v1/renew" {
			return http.StatusServiceUnavailable, `{"code":"no_leader","retryable":true}`
		}
		return http.StatusOK, `{"ttl_ms":90000,"renew_after_ms":1,"granted":true}`
	})
	c := patientClient(t, s)
	locks := takeMany(t, c, 2)
	eventually(t, "both are tried", func() bool { return len(s.timesRenewed()) == 2 })
	unlock(t, locks...)
	c.Close()
	if c.HasRenewerWork() {
		t.Error("the loop has a lease or a timer")
	}
	// Locks that earlier tests have left behind can be renewed too, but only for a while.
	stacks := make([]byte, 1<<22)
	eventually(t, "the request has ended", func() bool {
		return !strings.Contains(string(stacks[:runtime.Stack(stacks, true)]), "(*renewal).send")
	})
}
