// First takes one lock in the cluster of `make run`.
package main

import (
	"context"
	"fmt"
	"log"

	palisade "example.invalid/palisade/lock-service/client-go"
)

func main() {
	ctx := context.Background()
	client, err := palisade.New(palisade.Config{
		Endpoints: []string{"http://127.0.0.1:7101", "http://127.0.0.1:7102", "http://127.0.0.1:7103"},
	})
	if err != nil {
		log.Fatal(err)
	}
	defer client.Close()
	lock, err := client.Lock(ctx, "invoices")
	if err != nil {
		log.Fatal(err)
	}
	defer lock.Unlock(ctx)
	fmt.Println("nobody else is here; fencing token", lock.Token())
}
