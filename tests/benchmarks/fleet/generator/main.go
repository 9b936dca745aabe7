// The load generator of the fleet benchmark. Build it with either palisade.go or etcd.go.
//
// For each line of input, it prints the state of its clients as JSON. It exits when the input is closed.
package main

import (
	"bufio"
	"expvar"
	"flag"
	"fmt"
	"log"
	"os"
	"time"
)

const ttl = 15 * time.Second

var (
	endpoints = flag.String("endpoints", "", "the nodes' URLs, separated by commas")
	ca        = flag.String("ca", "", "the file with the CA certificate")
	tokenFile = flag.String("token-file", "", "the file with the access token")
	holders   = flag.Int("holders", 1, "how many clients hold a lock")
	standbys  = flag.Int("standbys", 0, "how many clients wait for these locks")

	counts expvar.Map
)

// startClients spreads the starts over whole renewal periods, so that the renewals are spread evenly too.
func startClients(count int, eventOfGrant string) {
	// A faster start would overload the nodes before the fleet does.
	const mostPerPeriod = 200
	began, duration := time.Now(), ttl/3*time.Duration((count+mostPerPeriod-1)/mostPerPeriod)
	for i := 0; i < count; i++ {
		go runClient(fmt.Sprint("fleet/", i%*holders), eventOfGrant)
		time.Sleep(time.Until(began.Add(duration * time.Duration(i+1) / time.Duration(count))))
	}
}

func runClient(lock, eventOfGrant string) {
	waitForLoss, err := acquire(lock)
	if err != nil {
		log.Print(lock, ": ", err)
		counts.Add("failed", 1)
		return
	}
	counts.Add(eventOfGrant, 1)
	waitForLoss()
	counts.Add("lost", 1)
}

func main() {
	flag.Parse()
	startClients(*holders, "held")
	startClients(*standbys, "taken_over")
	for input := bufio.NewScanner(os.Stdin); input.Scan(); {
		fmt.Println(counts.String())
	}
}
