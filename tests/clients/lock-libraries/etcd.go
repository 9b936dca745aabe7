// Acquires locks with Go's etcd client, as lines of JSON say: see jepsen/harness/src/clients/README.md.
package main

import (
	"context"
	"encoding/json"
	"fmt"
	"io"
	"log"
	"os"
	"sync"
	"sync/atomic"
	"time"

	"go.etcd.io/etcd/clientv3"
	"go.etcd.io/etcd/clientv3/concurrency"
)

// countCycles has workers take and release a lock each. They share a session, which is a lease, as the client's makers advise.
func countCycles(session *concurrency.Session, workers int, length time.Duration) int64 {
	var cycles int64
	var running sync.WaitGroup
	until := time.Now().Add(length)
	for worker := 0; worker < workers; worker++ {
		running.Add(1)
		go func(name string) {
			defer running.Done()
			for time.Now().Before(until) {
				lock := concurrency.NewMutex(session, name)
				if err := lock.Lock(context.Background()); err != nil {
					log.Fatal(err)
				}
				if err := lock.Unlock(context.Background()); err != nil {
					log.Fatal(err)
				}
				atomic.AddInt64(&cycles, 1)
			}
		}(fmt.Sprintf("cycles/%d", worker))
	}
	running.Wait()
	return cycles
}

func main() {
	requests, answers := json.NewDecoder(os.Stdin), json.NewEncoder(os.Stdout)
	var session *concurrency.Session
	for {
		var request struct {
			ID        int64
			F         string
			Endpoints string
			Workers   int
			MS        int64
		}
		if err := requests.Decode(&request); err == io.EOF {
			return
		} else if err != nil {
			log.Fatal(err)
		}
		result := map[string]int64{}
		if request.F == "open" {
			client, err := clientv3.New(clientv3.Config{Endpoints: []string{request.Endpoints}})
			if err != nil {
				log.Fatal(err)
			}
			if session, err = concurrency.NewSession(client, concurrency.WithTTL(15)); err != nil {
				log.Fatal(err)
			}
		} else {
			result["cycles"] = countCycles(session, request.Workers, time.Duration(request.MS)*time.Millisecond)
		}
		if err := answers.Encode(map[string]any{"id": request.ID, "ok": result}); err != nil {
			log.Fatal(err)
		}
	}
}
