// Tests a lock library with palisade-jepsen. Replace the calls to redislock with calls to your library.
package main

import (
	"context"
	"errors"
	"time"

	"github.com/bsm/redislock"
	"github.com/redis/go-redis/v9"
)

func main() {
	// The type arguments are your library's client and lock. Each ctx is cancelled when its call returns or times out.
	Serve(Library[*redislock.Client, *redislock.Lock]{
		// "wait": Acquire can block. "auto-renew": the library keeps a lock alive by itself.
		// "shared": a read lock if request.Shared. "permits": a semaphore if request.Limit is not 0.
		Features: []string{"wait"},
		Connect: func(address string) (*redislock.Client, error) {
			return redislock.New(redis.NewClient(&redis.Options{Addr: address})), nil
		},
		// Returns the acquired lock, or ErrBusy. request.Wait can be 0.
		Acquire: func(ctx context.Context, client *redislock.Client, request Request) (*redislock.Lock, error) {
			var options redislock.Options
			if request.Wait > 0 {
				var cancel context.CancelFunc
				ctx, cancel = context.WithTimeout(ctx, request.Wait)
				defer cancel()
				options.RetryStrategy = redislock.LinearBackoff(50 * time.Millisecond)
			}
			lock, err := client.Obtain(ctx, request.Name, request.TTL, &options)
			if errors.Is(err, redislock.ErrNotObtained) {
				return nil, ErrBusy
			}
			return lock, err
		},
		Release: func(ctx context.Context, lock *redislock.Lock) error { return lock.Release(ctx) },
		// Optional: extends the lock to ttl. Returns false, or an error, if it could not.
		Renew: func(ctx context.Context, lock *redislock.Lock, ttl time.Duration) (bool, error) {
			err := lock.Refresh(ctx, ttl, nil)
			if errors.Is(err, redislock.ErrNotObtained) {
				return false, nil
			}
			return err == nil, err
		},
		// Optional: whether the library believes that it still holds the lock.
		IsHeld: func(ctx context.Context, lock *redislock.Lock) (bool, error) {
			remaining, err := lock.TTL(ctx)
			return remaining > 0, err
		},
	})
}
