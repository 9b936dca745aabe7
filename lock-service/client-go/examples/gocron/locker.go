// Package scheduler runs each job of gocron on one instance.
package scheduler

import (
	"context"
	"errors"
	"log"
	"time"

	palisade "example.invalid/palisade/lock-service/client-go"
	"github.com/go-co-op/gocron/v2"
)

type locker struct {
	client   *palisade.Client
	interval time.Duration
}

func (l locker) Lock(ctx context.Context, job string) (gocron.Lock, error) {
	lock, err := l.client.TryLock(ctx, "cron/"+job, palisade.MinimumHold(l.interval*95/100))
	if err != nil {
		if !errors.Is(err, palisade.ErrHeld) {
			log.Print(job, " is skipped, and may run nowhere: ", err) // gocron treats all errors alike.
		}
		return nil, err
	}
	return lock, nil
}

func addJob(s gocron.Scheduler, client *palisade.Client, name string, interval time.Duration, task func()) error {
	_, err := s.NewJob(gocron.DurationJob(interval), gocron.NewTask(task),
		gocron.WithName(name), gocron.WithDistributedJobLocker(locker{client, interval}))
	return err
}
