package palisade_test

import (
	"context"
	"net/http"
	"runtime"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	palisade "example.invalid/palisade/lock-service/client-go"
)

const (
	takenJSON = `{"code":"lock_held","detail":"taken"}`
	// A grant whose renewals are due every 150 ms.
	shortJSON = `{"ttl_ms":6000,"renew_after_ms":1,"granted":true}`
)

// with adds fields to an answer, or replaces them.
func with(answer, fields string) string { return strings.TrimSuffix(answer, "}") + "," + fields + "}" }

// inTurn starts a node that gives these answers, and then repeats the last.
func inTurn(t *testing.T, answers ...string) *script {
	return nodes(t, 1, func(received) (int, string) {
		answer := answers[0]
		if len(answers) > 1 {
			answers = answers[1:]
		}
		return http.StatusOK, answer
	})
}

func patientClient(t *testing.T, s *script) *palisade.Client {
	return newClient(t, palisade.Config{Endpoints: s.urls, Timeout: patience})
}

// loss waits until the lock is lost, and returns why.
func loss(t *testing.T, lock *palisade.Lock) string {
	t.Helper()
	select {
	case <-lock.Context().Done():
		return lock.Check().Error()
	case <-time.After(patience / 4):
		t.Error("the lock is still held")
		return ""
	}
}

func TestLockCountsWithTheTTLOfTheGrant(t *testing.T) {
	s := inTurn(t, takenJSON, `{"ttl_ms":600000,"renew_after_ms":200000}`, shortJSON, `{"code":"no_leader","retryable":true}`)
	loss(t, take(t, patientClient(t, s), "a", palisade.TTL(10*time.Minute)))
}

func TestLockRefusesAnOldGrantThatHasEnded(t *testing.T) {
	s := nodes(t, 1, nil)
	s.serve = func(got received) (int, string) {
		if got.path == "/v1/acquire" && got.body["wait_ms"] == 0.0 {
			return http.StatusConflict, takenJSON
		}
		if got.path == "/v1/acquire" {
			eventually(t, "a new lease is renewed", func() bool { return len(s.to("/v1/renew")) >= 2 })
		}
		return http.StatusOK, with(shortJSON, `"holds":[]`)
	}
	if _, err := patientClient(t, s).Lock(background, "a"); err == nil || !strings.Contains(err.Error(), "no longer holds") {
		t.Error(err)
	}
}

func TestRenewalFromBeforeTheGrantIsNoLoss(t *testing.T) {
	isRenewing, isHeld := make(chan struct{}), make(chan struct{})
	var hasRenewed atomic.Bool
	s := nodes(t, 1, nil)
	s.serve = func(got received) (int, string) {
		switch {
		case got.path == "/v1/acquire" && got.body["wait_ms"] == 0.0:
			return http.StatusConflict, takenJSON
		case got.path == "/v1/acquire":
			<-isRenewing
		case got.path == "/v1/renew" && hasRenewed.CompareAndSwap(false, true):
			early := complete(got, with(shortJSON, `"holds":[]`))
			close(isRenewing)
			<-isHeld
			return http.StatusOK, early
		}
		return http.StatusOK, shortJSON
	}
	lock, err := patientClient(t, s).Lock(background, "a", palisade.StopTime(0))
	close(isHeld)
	if err != nil {
		t.Fatal(err)
	}
	eventually(t, "it is renewed", func() bool { return len(s.to("/v1/renew")) >= 4 || lock.Check() != nil })
	unlock(t, lock)
}

func TestAForgottenLockLeavesItsWorkTheStopTime(t *testing.T) {
	s := inTurn(t, grantJSON)
	var isReported atomic.Bool
	c := newClient(t, palisade.Config{Endpoints: s.urls, Log: func(...any) { isReported.Store(true) }})
	ctx, cancel := context.WithCancel(background)
	defer cancel()
	if _, err := c.Lock(ctx, "a", palisade.StopTime(time.Second)); err != nil {
		t.Fatal(err)
	}
	eventually(t, "it is reported", func() bool {
		runtime.GC()
		return isReported.Load()
	})
	begin := time.Now()
	cancel()
	eventually(t, "it is freed", func() bool { return len(s.to("/v1/leases/revoke")) > 0 })
	if took := time.Since(begin); took < time.Second {
		t.Error("it was freed after", took)
	}
}
