package palisade

import (
	"testing"
	"time"
)

func TestAPauseCountsBeforeTheTimerFiresAndOnlySinceTheLastRenewal(t *testing.T) {
	const s = time.Second
	p := pauses{dueAt: 10 * s}
	expect := func(since, at, want time.Duration) {
		t.Helper()
		if got := p.longest(since, at); got != want {
			t.Errorf("from %v to %v: got %v, want %v", since, at, got, want)
		}
	}
	expect(9*s, 28*s, 18*s)
	p.expect(28*s, 29*s)
	p.expect(31*s, 32*s)
	expect(9*s, 32*s, 18*s)
	expect(28*s, 32*s, 2*s)
	expect(31*s, 32*s, 0)
}

func TestTheCauseOfALoss(t *testing.T) {
	const ttl = 12 * time.Second
	rejected, timedOut := failedAttempt{"a", "forbidden", true}, failedAttempt{"a", "timed out", false}
	for name, c := range map[string]struct {
		last            failedAttempt
		timeLeft, pause time.Duration
		want            string
	}{
		"a rejection before a pause": {rejected, time.Second, ttl, "a credential was rejected (a: forbidden)"},
		"an attempt that is cut off": {timedOut, time.Millisecond, 0, "a credential was rejected (a: forbidden)"},
		"an outage":                  {timedOut, time.Second, ttl/4 - 1, "the cluster was unreachable (a: timed out)"},
		"a pause before an outage":   {timedOut, time.Second, ttl / 4, "this process was paused for 3.0 s"},
	} {
		d := diagnosis{hasAttempted: true}
		d.record(rejected, 2*time.Second)
		d.record(c.last, c.timeLeft)
		if _, got := d.explain(ttl, ttl, c.pause); got != c.want {
			t.Errorf("%s: got %q, want %q", name, got, c.want)
		}
	}
	idle := diagnosis{dueAt: ttl / 3}
	if cause, why := idle.explain(ttl, ttl, 0); cause != LossPaused || why != "this process was paused for 8.0 s" {
		t.Errorf("without an attempt: got %s, %q", cause, why)
	}
}
