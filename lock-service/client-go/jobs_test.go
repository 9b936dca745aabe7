package palisade_test

import (
	"context"
	"net/http"
	"strings"
	"testing"
	"time"

	palisade "example.invalid/palisade/lock-service/client-go"
)

func doNothing(context.Context, *palisade.Lock) error { return nil }

func TestWrongArgumentsOfAJobSendNothing(t *testing.T) {
	s := startScript(t, func(received) (int, string) { return http.StatusNotFound, `{"code":"not_found"}` })
	c := newClient(t, palisade.Config{Endpoints: s.urls, Timeout: patience})
	once := func(run string, options ...palisade.Option) error {
		_, err := c.Once(background, "a", run, doNothing, options...)
		return err
	}
	for _, wrong := range []struct {
		err  error
		text string
	}{
		{once(""), "needs a name"},
		{once("\xff"), "needs a name"},
		{once("v7", palisade.MaxAttempts(0)), "at least 1"},
		{once("v7", palisade.Shared()), "one exclusive lock"},
		{once("v7", palisade.Permits(1, 2)), "one exclusive lock"},
		{once("v7", palisade.And("b")), "one exclusive lock"},
		{c.Record(background, "a", doNothing, palisade.Or("b")), "one exclusive lock"},
		{c.Record(background, "a", doNothing, palisade.RetryFailed()), "only with Once"},
		{c.WithLock(background, "a", doNothing, palisade.MaxAttempts(2)), "only with Once"},
		{c.WithLock(background, "a", doNothing, palisade.NextDue(time.Now())), "only with Once and Record"},
	} {
		if wrong.err == nil || !strings.Contains(wrong.err.Error(), wrong.text) {
			t.Errorf("got %v, want %q", wrong.err, wrong.text)
		}
	}
	if sent := append(s.to("/v1/start"), s.to("/v1/acquire")...); len(sent) > 0 {
		t.Error(sent)
	}
}
