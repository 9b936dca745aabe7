package palisadetest_test

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	palisade "example.invalid/palisade/lock-service/client-go"
)

// lastHold returns the newest recorded hold of the lock "a", and the state of its run "v7".
func lastHold(ctx context.Context, t *testing.T, client *palisade.Client) (palisade.RecordedHold, palisade.RunState) {
	t.Helper()
	expect(t, take(t, client, "a").Unlock(ctx), nil) // The release of a job may still run in the background.
	history, err := client.History(ctx, "a", "v7")
	expect(t, err, nil)
	return history.Holds[0], history.Run.State
}

func TestTheMessageOfAFailureIsMadeValidAndShortened(t *testing.T) {
	onBoth(t, func(ctx context.Context, t *testing.T, _ cluster, client *palisade.Client) {
		failure := &palisade.JobError{Message: "\xff\n" + strings.Repeat("€", 200)}
		_, err := client.Once(ctx, "a", "v7", func(context.Context, *palisade.Lock) error { return failure })
		expect(t, err, failure)
		if hold, _ := lastHold(ctx, t, client); hold.Message != "\uFFFD\n"+strings.Repeat("€", 169) {
			t.Error(hold.Message)
		}
	})
}

func TestTheHistoryGetsTheTypeOfAnErrorOrTheMessageOfAJobError(t *testing.T) {
	secret := &fs.PathError{Op: "open", Path: "sesame", Err: fs.ErrNotExist}
	onBoth(t, func(ctx context.Context, t *testing.T, _ cluster, client *palisade.Client) {
		for failure, stored := range map[error]string{
			errors.New("sesame"):                      "*errors.errorString",
			context.DeadlineExceeded:                  "context.deadlineExceededError",
			fmt.Errorf("sesame: %w", nil):             "*fmt.wrapError",
			fmt.Errorf("sesame: %w", secret):          "*fs.PathError",
			fmt.Errorf("%w, %w", secret, fs.ErrExist): "*fs.PathError",
			errors.Join(fmt.Errorf("%w", secret)):     "*fs.PathError",
			fmt.Errorf("sesame: %w", &palisade.JobError{Message: "no input", Err: secret}): "no input",
		} {
			expect(t, client.Record(ctx, "a", func(context.Context, *palisade.Lock) error { return failure }), failure)
			history, err := client.History(ctx, "a", "")
			if expect(t, err, nil); history.Holds[0].Message != stored {
				t.Errorf("%v: got %q, want %q", failure, history.Holds[0].Message, stored)
			}
		}
	})
}

func TestWorkThatPanicsOrReturnsTheErrorOfItsContextIsUnfinished(t *testing.T) {
	onBoth(t, func(ctx context.Context, t *testing.T, _ cluster, client *palisade.Client) {
		_, err := client.Once(ctx, "a", "v7", func(held context.Context, _ *palisade.Lock) error {
			<-held.Done()
			return held.Err()
		}, palisade.MaximumHold(time.Millisecond))
		expect(t, err, palisade.ErrLost)
		func() {
			defer func() { _ = recover() }()
			_, err = client.Once(ctx, "a", "v7", func(context.Context, *palisade.Lock) error { panic("a bug") })
			t.Error("the panic has ended:", err)
		}()
		if hold, state := lastHold(ctx, t, client); hold.Attempt != 2 || state != palisade.Unfinished {
			t.Error(hold, state)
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
		if _, state := lastHold(ctx, t, client); state != palisade.Unfinished {
			t.Error(state)
		}
	})
}
