// Acquires locks with Go's etcd client, as lines of JSON say: see jepsen/harness/src/clients/README.md.
package main

import (
	"context"
	"encoding/json"
	"fmt"
	"io"
	"log"
	"os"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"go.etcd.io/etcd/clientv3"
	"go.etcd.io/etcd/clientv3/concurrency"
)

type request struct {
	ID        int64
	F         string
	Endpoints string
	Name      string
	Workers   int
	MS        int64
	// If it is set, `lock` gives up each attempt after this time, and tries again.
	AttemptMS int64 `json:"attempt_ms"`
}

type user struct {
	client *clientv3.Client
	// A session is a lease. Each worker has its own, because mutexes of one session do not exclude each other.
	sessions []*concurrency.Session
	held     *concurrency.Mutex
}

func check(err error) {
	if err != nil {
		log.Fatal(err)
	}
}

func (u *user) session(worker int) *concurrency.Session {
	for len(u.sessions) <= worker {
		session, err := concurrency.NewSession(u.client, concurrency.WithTTL(15))
		check(err)
		u.sessions = append(u.sessions, session)
	}
	return u.sessions[worker]
}

// countCycles has workers take and release a lock each.
func (u *user) countCycles(workers int, length time.Duration) int64 {
	var cycles int64
	var running sync.WaitGroup
	until := time.Now().Add(length)
	for worker := 0; worker < workers; worker++ {
		running.Add(1)
		go func(lock *concurrency.Mutex) {
			defer running.Done()
			for time.Now().Before(until) {
				check(lock.Lock(context.Background()))
				check(lock.Unlock(context.Background()))
				atomic.AddInt64(&cycles, 1)
			}
		}(concurrency.NewMutex(u.session(worker), fmt.Sprintf("cycles/%d", worker)))
	}
	running.Wait()
	return cycles
}

func (u *user) lock(name string, attempt time.Duration) {
	u.held = concurrency.NewMutex(u.session(0), name)
	if attempt == 0 {
		check(u.held.Lock(context.Background()))
		return
	}
	for {
		ctx, cancel := context.WithTimeout(context.Background(), attempt)
		err := u.held.Lock(ctx)
		cancel()
		if err == nil {
			return
		}
		time.Sleep(10 * time.Millisecond)
	}
}

func (u *user) do(r request) map[string]int64 {
	switch r.F {
	case "open":
		client, err := clientv3.New(clientv3.Config{Endpoints: strings.Split(r.Endpoints, ",")})
		check(err)
		u.client = client
	case "lock":
		u.lock(r.Name, time.Duration(r.AttemptMS)*time.Millisecond)
	case "unlock":
		check(u.held.Unlock(context.Background()))
	case "cycles":
		return map[string]int64{"cycles": u.countCycles(r.Workers, time.Duration(r.MS)*time.Millisecond)}
	default:
		log.Fatal("unknown f: ", r.F)
	}
	return map[string]int64{}
}

func main() {
	requests, answers := json.NewDecoder(os.Stdin), json.NewEncoder(os.Stdout)
	var u user
	for {
		var r request
		err := requests.Decode(&r)
		if err == io.EOF {
			return
		}
		check(err)
		check(answers.Encode(map[string]any{"id": r.ID, "ok": u.do(r)}))
	}
}
