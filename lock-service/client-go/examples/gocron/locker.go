// Package scheduler runs each job of gocron on one instance.
package scheduler

import (
	"context"
	"time"

	palisade "example.invalid/palisade/lock-service/client-go"
	"github.com/go-co-op/gocron/v2"
)

type locker struct{ client *palisade.Client }

func (l locker) Lock(ctx context.Context, job string) (gocron.Lock, error) {
	lock, err := l.client.TryLock(ctx, "cron/"+job, palisade.MinimumHold(5*time.Minute))
	if err != nil {
		return nil, err
	}
	return lock, nil
}

func newScheduler(client *palisade.Client) (gocron.Scheduler, error) {
	return gocron.NewScheduler(gocron.WithDistributedLocker(locker{client}))
}
