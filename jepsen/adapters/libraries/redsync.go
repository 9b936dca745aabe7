// redsync's Mutex, with go-redis.
package main

import (
	"context"
	"errors"
	"time"

	"github.com/go-redsync/redsync/v4"
	"github.com/go-redsync/redsync/v4/redis/goredis/v9"
	"github.com/redis/go-redis/v9"
)

func main() {
	Serve(Library[*redsync.Redsync, *redsync.Mutex]{
		Features: []string{"wait"},
		Connect: func(address string) (*redsync.Redsync, error) {
			// The handbook asks adapters to send each request once.
			return redsync.New(goredis.NewPool(redis.NewClient(&redis.Options{Addr: address, MaxRetries: -1}))), nil
		},
		Acquire: func(ctx context.Context, client *redsync.Redsync, request Request) (*redsync.Mutex, error) {
			const delay = 100 * time.Millisecond
			tries := redsync.WithTries(1 + int((request.Wait+delay-1)/delay))
			mutex := client.NewMutex(request.Name, redsync.WithExpiry(request.TTL), redsync.WithRetryDelay(delay), tries)
			err := mutex.LockContext(ctx)
			if errors.As(err, new(*redsync.ErrTaken)) {
				err = ErrBusy
			}
			return mutex, err
		},
		Release: func(ctx context.Context, mutex *redsync.Mutex) error {
			_, err := mutex.UnlockContext(ctx)
			return err
		},
		Renew: func(ctx context.Context, mutex *redsync.Mutex, _ time.Duration) (bool, error) {
			return mutex.ExtendContext(ctx)
		},
		IsHeld: func(_ context.Context, mutex *redsync.Mutex) (bool, error) {
			return time.Now().Before(mutex.Until()), nil
		},
	})
}
