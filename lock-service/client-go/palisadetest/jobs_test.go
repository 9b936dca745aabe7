package palisadetest_test

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	palisade "example.invalid/palisade/lock-service/client-go"
)

func succeed(context.Context, *palisade.Lock) error { return nil }

// outcome is what a call of Once has returned, and the attempt that its work has seen.
type outcome struct {
	attempt string
	err     error
}

// try calls Once with work that succeeds.
func try(ctx context.Context, client *palisade.Client, options ...palisade.Option) (o outcome) {
	ran, err := client.Once(ctx, "a", "v7", func(_ context.Context, lock *palisade.Lock) error {
		o.attempt = strings.TrimSpace(fmt.Sprint(lock.Attempt(), " ", lock.PreviousAttempt()))
		return nil
	}, options...)
	if o.err = err; ran != (o.attempt != "") {
		o.err = fmt.Errorf("ran is %v", ran)
	}
	return o
}

func (o outcome) expect(t *testing.T, attempt string, kind error) {
	t.Helper()
	if expect(t, o.err, kind); o.attempt != attempt {
		t.Fatalf("got the attempt %q, want %q", o.attempt, attempt)
	}
}

// startWaiter returns when a further call of try is in the queue.
func startWaiter(ctx context.Context, t *testing.T, c cluster, options ...palisade.Option) chan outcome {
	client, done, before := patientClient(t, c.Config()), make(chan outcome, 1), c.QueueLength("a")
	go func() { done <- try(ctx, client, options...) }()
	for c.QueueLength("a") == before {
		expect(t, ctx.Err(), nil)
		time.Sleep(10 * time.Millisecond)
	}
	return done
}

func history(ctx context.Context, t *testing.T, client *palisade.Client, run string) *palisade.History {
	t.Helper()
	history, err := client.History(ctx, "a", run)
	expect(t, err, nil)
	return history
}

func TestOneOfSeveralCandidatesDoesTheWork(t *testing.T) {
	onBoth(t, func(ctx context.Context, t *testing.T, c cluster, client *palisade.Client) {
		var waiters []chan outcome
		_, err := client.Once(ctx, "a", "v7", func(context.Context, *palisade.Lock) error {
			waiters = append(waiters, startWaiter(ctx, t, c), startWaiter(ctx, t, c))
			try(ctx, client, palisade.Wait(0)).expect(t, "", palisade.ErrHeld)
			if run := history(ctx, t, client, "v7").Run; run.State != palisade.Running {
				t.Error(run)
			}
			return nil
		})
		expect(t, err, nil)
		for _, waiter := range waiters {
			(<-waiter).expect(t, "", nil)
		}
		try(ctx, client, palisade.Wait(0)).expect(t, "", nil)
		if ran, err := client.Once(ctx, "a", "v8", succeed, palisade.Wait(0)); !ran || err != nil {
			t.Error(ran, err)
		}
	})
}

func TestAWaiterTakesOverAfterALoss(t *testing.T) {
	onBoth(t, func(ctx context.Context, t *testing.T, c cluster, client *palisade.Client) {
		var waiter chan outcome
		_, err := client.Once(ctx, "a", "v7", func(context.Context, *palisade.Lock) error {
			waiter = startWaiter(ctx, t, c)
			c.Lose("a")
			return nil
		})
		expect(t, err, palisade.ErrLost)
		(<-waiter).expect(t, "2 unfinished", nil)
		if holds := history(ctx, t, client, "v7").Holds; holds[1].End != "lease_forced" || holds[1].Result != "" {
			t.Error(holds)
		}
	})
}

func TestAFailureIsTriedAgainOnlyOnRequest(t *testing.T) {
	onBoth(t, func(ctx context.Context, t *testing.T, c cluster, client *palisade.Client) {
		var retrying, other chan outcome
		failure := errors.New("\xff\n" + strings.Repeat("€", 200))
		_, err := client.Once(ctx, "a", "v7", func(context.Context, *palisade.Lock) error {
			retrying, other = startWaiter(ctx, t, c, palisade.RetryFailed()), startWaiter(ctx, t, c)
			return failure
		})
		expect(t, err, failure)
		(<-retrying).expect(t, "2 failed", nil)
		(<-other).expect(t, "", palisade.ErrRunFailed)
		if message := history(ctx, t, client, "").Holds[1].Message; message != "\uFFFD\n"+strings.Repeat("€", 169) {
			t.Error(message)
		}
	})
}

func TestWorkThatMayBeIncompleteHasNoResult(t *testing.T) {
	onBoth(t, func(ctx context.Context, t *testing.T, c cluster, client *palisade.Client) {
		stopped, stop := context.WithCancel(ctx)
		_, err := client.Once(stopped, "a", "v7", func(context.Context, *palisade.Lock) error { stop(); return nil })
		expect(t, err, context.Canceled)
		_, err = client.Once(ctx, "a", "v7", func(held context.Context, _ *palisade.Lock) error {
			<-held.Done()
			return held.Err()
		}, palisade.MaximumHold(time.Millisecond))
		expect(t, err, palisade.ErrLost)
		func() {
			defer func() { _ = recover() }()
			_, err = client.Once(ctx, "a", "v7", func(context.Context, *palisade.Lock) error { panic("a bug") })
			t.Error("the panic has ended:", err)
		}()
		try(ctx, client).expect(t, "", palisade.ErrRunFailed)
		try(ctx, client, palisade.MaxAttempts(4)).expect(t, "4 unfinished", nil)
	})
}

func TestRecordDoesTheWorkEachTime(t *testing.T) {
	onBoth(t, func(ctx context.Context, t *testing.T, c cluster, client *palisade.Client) {
		if empty := history(ctx, t, client, "v7"); len(empty.Holds) > 0 || empty.LastSuccess != nil || empty.Run != nil {
			t.Error(empty)
		}
		failure := errors.New("no paper")
		expect(t, client.Record(ctx, "a", succeed, palisade.Owner("Ada")), nil)
		expect(t, client.Record(ctx, "a", func(context.Context, *palisade.Lock) error { return failure }), failure)
		got := history(ctx, t, client, "")
		if len(got.Holds) != 2 || got.Holds[0].Result != palisade.AttemptFailed || *got.LastSuccess != got.Holds[1] {
			t.Fatal(got)
		}
		if hold := got.LastSuccess; hold.Owner != "Ada" || hold.End != "release" || hold.Attempt != 0 || hold.EndedUnixMS == 0 {
			t.Error(hold)
		}
	})
}

func TestTheObserverHearsHowAJobHasEnded(t *testing.T) {
	onBoth(t, func(ctx context.Context, t *testing.T, c cluster, _ *palisade.Client) {
		config, kinds := c.Config(), make(chan palisade.Kind, 10)
		config.Observer = func(_ context.Context, seen palisade.Observation) { kinds <- seen.Kind }
		client := patientClient(t, config)
		expect(t, client.Record(ctx, "a", succeed), nil)
		err := client.Record(ctx, "a", func(context.Context, *palisade.Lock) error { c.Lose("a"); return nil })
		expect(t, err, palisade.ErrLost)
		for _, want := range strings.Fields("waiting acquired released waiting acquired lost") {
			if got := <-kinds; string(got) != want {
				t.Fatalf("got %s, want %s", got, want)
			}
		}
	})
}

// lateTimer is a context whose timer has not fired yet at its deadline.
type lateTimer struct {
	context.Context
	isDue atomic.Bool
}

func (c *lateTimer) Deadline() (time.Time, bool) { return time.Now(), c.isDue.Load() }

func TestWorkThatReturnsAtItsDeadlineIsUnfinished(t *testing.T) {
	onBoth(t, func(ctx context.Context, t *testing.T, _ cluster, client *palisade.Client) {
		late := &lateTimer{Context: ctx}
		_, err := client.Once(late, "a", "v7", func(context.Context, *palisade.Lock) error {
			late.isDue.Store(true)
			return nil
		})
		expect(t, err, context.DeadlineExceeded)
		try(ctx, client).expect(t, "2 unfinished", nil)
	})
}
