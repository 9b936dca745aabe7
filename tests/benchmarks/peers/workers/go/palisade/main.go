// The worker for Palisade's Go client.
package main

import (
	"context"
	"crypto/rand"
	"log"

	palisade "example.invalid/palisade/lock-service/client-go"
	"workers/driver"
)

var ctx = context.Background()

type library struct{ client *palisade.Client }

func (l library) Cycle(r driver.Request, number int, hold func()) func() {
	name := r.Names[number]
	work := func(context.Context, *palisade.Lock) error {
		hold()
		return nil
	}
	return map[string]func(){
		"lock":      func() { driver.Check(l.client.WithLock(ctx, name, work)) },
		"semaphore": func() { driver.Check(l.client.WithLock(ctx, name, work, palisade.Permits(1, r.Count))) },
		"read":      func() { r.Expect(len(driver.Must(l.client.Holders(ctx, name)))) },
		"once": func() {
			if !driver.Must(l.client.Once(ctx, name, rand.Text(), work)) {
				log.Fatal("a new run was skipped")
			}
		},
	}[r.Kind]
}

func (l library) Lock(r driver.Request) func() {
	lock := driver.Must(l.client.Lock(ctx, r.Name))
	return func() { driver.Check(lock.Unlock(ctx)) }
}

func main() {
	driver.Serve(func(endpoints []string) driver.Library {
		return library{driver.Must(palisade.New(palisade.Config{Endpoints: endpoints}))}
	})
}
