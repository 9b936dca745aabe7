package palisade_test

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"net/http/httptest"
	"runtime"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	palisade "example.invalid/palisade/lock-service/client-go"
)

const (
	otherID   = `"00000000000000000000000000000000"`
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

func TestLockRepeatsAfterAForeignAnswer(t *testing.T) {
	for _, foreign := range []string{
		with(grantJSON, `"lease_id":`+otherID),
		with(grantJSON, `"request_id":`+otherID),
		with(grantJSON, `"locks":[{"lock":"b","token":7}]`),
		`{"code":"lease_ended","lease_id":` + otherID + `}`,
		`{"result":"cancelled","position":"1.0"}`,
	} {
		s := inTurn(t, foreign, takenJSON)
		connections := make(chan string, 100)
		s.observe = func(r *http.Request) { connections <- r.RemoteAddr }
		_, err := patientClient(t, s).TryLock(background, "a")
		if !errors.Is(err, palisade.ErrHeld) || len(connections) < 2 {
			t.Fatal(foreign, err)
		}
		if first, second := <-connections, <-connections; first == second {
			t.Error(foreign, "the connection was used again")
		}
	}
}

func TestOrBelievesOnlyOneLockOfItsList(t *testing.T) {
	for _, locks := range []string{`{"lock":"c","token":7}`, `{"lock":"a","token":7},{"lock":"b","token":8}`, ``} {
		s := inTurn(t, with(grantJSON, `"locks":[`+locks+`]`), takenJSON)
		if _, err := patientClient(t, s).TryLock(background, "a", palisade.Or("b")); !errors.Is(err, palisade.ErrHeld) {
			t.Error(locks, err)
		}
	}
}

func TestUnlockRepeatsAfterAForeignAnswer(t *testing.T) {
	s := inTurn(t, grantJSON, with(leaseJSON, `"lease_id":`+otherID), leaseJSON)
	unlock(t, take(t, patientClient(t, s), "a"))
	if sent := s.to("/v1/leases/revoke"); len(sent) < 2 {
		t.Error(sent)
	}
}

func TestFenceIgnoresTheVerdictOnAnotherToken(t *testing.T) {
	about := `{"lock":"a","position":"1.0"}`
	s := inTurn(t, with(about, `"token":8,"verdict":"current"`), with(about, `"token":7,"verdict":"superseded"`))
	if verdict, err := patientClient(t, s).Fence(background, "a", 7); verdict != palisade.Superseded {
		t.Error(verdict, err)
	}
}

func TestHoldersIgnoresTheViewOfAnotherLock(t *testing.T) {
	s := inTurn(t, `{"lock":"b","holders":[{"token":7}],"position":"1.0"}`, `{"lock":"a","holders":[],"position":"1.0"}`)
	if holders, err := patientClient(t, s).Holders(background, "a"); len(holders) != 0 || err != nil {
		t.Error(holders, err)
	}
}

func TestHoldersSkipsInterimResponses(t *testing.T) {
	var requests atomic.Int64
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		w.WriteHeader(http.StatusEarlyHints)
		fmt.Fprintf(w, `{"lock":"a","holders":[{"token":%d}],"position":"1.0"}`, requests.Add(1))
	}))
	defer server.Close()
	c := newClient(t, palisade.Config{Endpoints: []string{server.URL}})
	for round := 0; round < 3; round++ {
		before := requests.Load()
		if holders, err := c.Holders(background, "a"); err != nil || holders[0].Token <= before {
			t.Fatal(holders, err)
		}
	}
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

func TestRenewalIgnoresForeignAndOldAnswers(t *testing.T) {
	for _, foreign := range []string{`"lease_id":` + otherID, `"position":"0.0"`} {
		lock := take(t, patientClient(t, inTurn(t, shortJSON, with(shortJSON, foreign))), "a")
		if why := loss(t, lock); !strings.Contains(why, "no node confirmed") {
			t.Error(foreign, why)
		}
	}
}

func TestRenewalWithoutTheLockIsALoss(t *testing.T) {
	for _, holds := range []string{`[]`, `[{"lock":"a","token":7}]`, `[{"lock":"a","token":7},{"lock":"b","token":8}]`} {
		var isHeld atomic.Bool
		s := nodes(t, 1, func(received) (int, string) {
			if isHeld.Load() {
				return http.StatusOK, with(shortJSON, `"holds":`+holds)
			}
			return http.StatusOK, with(shortJSON, `"holds":[{"lock":"a","token":7},{"lock":"b","token":7}]`)
		})
		lock := take(t, patientClient(t, s), "a", palisade.And("b"), palisade.StopTime(0))
		isHeld.Store(true)
		if why := loss(t, lock); !strings.Contains(why, "no longer holds") {
			t.Error(holds, why)
		}
		if sent := s.to("/v1/leases/revoke"); len(sent) > 0 {
			t.Error("the program may still use the other lock:", sent)
		}
	}
}

func TestLockCountsWithTheRemainingTime(t *testing.T) {
	s := inTurn(t, with(grantJSON, `"remaining_ms":1000`), `{"code":"lease_ended"}`)
	if _, err := patientClient(t, s).Lock(background, "a"); !errors.Is(err, palisade.ErrUnavailable) {
		t.Error(err)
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
