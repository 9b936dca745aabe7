package scheduler

import (
	"context"
	"errors"
	"sync/atomic"
	"testing"
	"time"

	palisade "example.invalid/palisade/lock-service/client-go"
	"example.invalid/palisade/lock-service/client-go/palisadetest"
	"github.com/go-co-op/gocron/v2"
	"github.com/google/uuid"
)

func TestOneOfThreeSchedulersRunsTheJobAndReleasesItsLock(t *testing.T) {
	var runs, releases, laterSkips atomic.Int32
	config := palisade.Config{Endpoints: []string{palisadetest.NewTestNode(t).Endpoint}, Timeout: time.Minute}
	config.Observer = func(_ context.Context, seen palisade.Observation) {
		if seen.Kind == palisade.Released {
			releases.Add(1)
		}
	}
	countSkips := gocron.WithEventListeners(gocron.AfterLockError(func(_ uuid.UUID, _ string, err error) {
		if errors.Is(err, palisade.ErrHeld) && releases.Load() > 0 {
			laterSkips.Add(1)
		}
	}))
	check := func(err error) {
		if t.Helper(); err != nil {
			t.Fatal(err)
		}
	}
	for range 3 {
		client, err := palisade.New(config)
		check(err)
		t.Cleanup(client.Close)
		scheduler, err := newScheduler(client)
		check(err)
		t.Cleanup(func() { check(scheduler.Shutdown()) })
		task := gocron.NewTask(func() { runs.Add(1) })
		_, err = scheduler.NewJob(gocron.DurationJob(100*time.Millisecond), task, gocron.WithName("report"), countSkips)
		check(err)
		scheduler.Start()
	}
	for until := time.Now().Add(time.Minute); laterSkips.Load() < 12 && time.Now().Before(until); {
		time.Sleep(20 * time.Millisecond)
	}
	if runs.Load() != 1 || laterSkips.Load() < 12 {
		t.Errorf("%d runs, and %d skips after a release", runs.Load(), laterSkips.Load())
	}
}
