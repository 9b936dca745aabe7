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

func TestABusyLockAtTheDeadlineIsHeldAndNotRefused(t *testing.T) {
	for code, isBusy := range map[string]bool{"lock_held": true, "held_back": true, "wait_timeout": true, "forbidden": false} {
		eventually(t, "the request is sent before its deadline", func() bool {
			ctx, cancel := context.WithTimeout(background, 100*time.Millisecond)
			defer cancel()
			config := palisade.Config{Endpoints: []string{"127.0.0.1"}, HTTPClient: &http.Client{Transport: lateRejection{ctx, code}}}
			_, err := newClient(t, config).Lock(ctx, "a")
			if errors.Is(err, palisade.ErrUnavailable) {
				return false
			}
			if errors.Is(err, palisade.ErrRefused) == isBusy || errors.Is(err, palisade.ErrHeld) != isBusy ||
				errors.Is(err, context.DeadlineExceeded) != isBusy {
				t.Error(err)
			}
			return true
		})
	}
}
