// A worker for contention.py: redsync URL
package main

import (
	"errors"
	"fmt"
	"log"
	"math/rand/v2"
	"os"
	"time"

	"github.com/go-redsync/redsync/v4"
	"github.com/go-redsync/redsync/v4/redis/goredis/v9"
	"github.com/redis/go-redis/v9"
	"golang.org/x/sys/unix"
)

func must[T any](value T, err error) T {
	if err != nil {
		log.Fatal(err)
	}
	return value
}

func now() float64 {
	var t unix.Timespec
	if err := unix.ClockGettime(unix.CLOCK_MONOTONIC, &t); err != nil {
		log.Fatal(err)
	}
	return float64(t.Nano()) / 1e9
}

func tryLocked(mutex *redsync.Mutex, holds *os.File) error {
	asked := now()
	if err := mutex.TryLock(); err != nil {
		return err
	}
	began := now()
	time.Sleep(20 * time.Millisecond)
	isExtended, extendErr := mutex.Extend()
	ended := now()
	isReleased, unlockErr := mutex.Unlock()
	must(fmt.Fprintln(holds, os.Getpid(), asked, began, ended))
	if isExtended && isReleased {
		fmt.Println("extended and released")
	}
	return errors.Join(extendErr, unlockErr)
}

func main() {
	holds := must(os.OpenFile(os.Getenv("HOLDS"), os.O_APPEND|os.O_WRONLY, 0))
	ttl := must(time.ParseDuration(os.Getenv("TTL") + "s"))
	locks := redsync.New(goredis.NewPool(redis.NewClient(must(redis.ParseURL(os.Args[1])))))
	for {
		if err := tryLocked(locks.NewMutex("job", redsync.WithExpiry(ttl)), holds); err != nil {
			log.Print(err)
		}
		time.Sleep(rand.N(50 * time.Millisecond))
	}
}
