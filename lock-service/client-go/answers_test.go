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

const takenJSON = `{"code":"lock_held","detail":"taken"}`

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
