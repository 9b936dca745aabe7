// The worker for etcd's Go client.
package main

import (
	"cmp"
	"context"
	"slices"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/client/v3/concurrency"
	"workers/driver"
)

// The most operations that etcd allows in a transaction.
const maxOperations = 128

var ctx = context.Background()

type library struct {
	client *clientv3.Client
	// A session is a lease. Each goroutine has its own, because mutexes of one session do not exclude each other.
	sessions []*concurrency.Session
}

func (l *library) mutex(number int, name string) *concurrency.Mutex {
	for len(l.sessions) <= number {
		l.sessions = append(l.sessions, driver.Must(concurrency.NewSession(l.client, concurrency.WithTTL(15))))
	}
	return concurrency.NewMutex(l.sessions[number], name)
}

func (l *library) Cycle(r driver.Request, number int, hold func()) func() {
	name := r.Names[number]
	switch r.Kind {
	case "read":
		return func() { r.Expect(len(driver.Must(l.client.Get(ctx, name+"/", clientv3.WithFirstCreate()...)).Kvs)) }
	case "list":
		return func() { r.Expect(len(driver.Must(l.client.Get(ctx, name, clientv3.WithPrefix())).Kvs)) }
	}
	mutex := l.mutex(number, name)
	return func() {
		driver.Check(mutex.Lock(ctx))
		hold()
		driver.Check(mutex.Unlock(ctx))
	}
}

// Lock gives up each attempt after r.AttemptMS, and tries again.
func (l *library) Lock(r driver.Request) func() {
	mutex := l.mutex(0, r.Name)
	for {
		attempt, cancel := context.WithTimeout(ctx, cmp.Or(r.AttemptMS*time.Millisecond, time.Minute))
		err := mutex.Lock(attempt)
		cancel()
		if err == nil {
			return func() { driver.Check(mutex.Unlock(ctx)) }
		}
		time.Sleep(10 * time.Millisecond)
	}
}

// Fill writes the keys that held mutexes have.
func (l *library) Fill(names []string) {
	lease := driver.Must(l.client.Grant(ctx, 3600)).ID
	for batch := range slices.Chunk(names, maxOperations) {
		var puts []clientv3.Op
		for _, name := range batch {
			puts = append(puts, clientv3.OpPut(name+"/0", "", clientv3.WithLease(lease)))
		}
		driver.Must(l.client.Txn(ctx).Then(puts...).Commit())
	}
}

func main() {
	driver.Serve(func(endpoints []string) driver.Library {
		return &library{client: driver.Must(clientv3.New(clientv3.Config{Endpoints: endpoints}))}
	})
}
