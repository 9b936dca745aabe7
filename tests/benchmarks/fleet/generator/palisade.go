package main

import (
	"context"
	"log"

	palisade "example.invalid/palisade/lock-service/client-go"
)

// acquire waits for the lock with a new client, which shares no connections.
func acquire(name string) (waitForLoss func(), err error) {
	client, err := palisade.New(palisade.Config{Endpoints: []string{*endpoints}, CA: *ca, TokenFile: *tokenFile})
	if err != nil {
		return nil, err
	}
	lock, err := client.Lock(context.Background(), name, palisade.TTL(ttl), palisade.ThroughOutages())
	if err != nil {
		return nil, err
	}
	return func() {
		<-lock.Context().Done()
		log.Print(lock.Check())
		go client.Close()
	}, nil
}
