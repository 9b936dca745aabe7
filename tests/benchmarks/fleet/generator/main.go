// The load generator of the fleet benchmark. Build it with palisade*.go, light*.go or etcd*.go.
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
	rate      = flag.Int("rate", 40, "how many clients start per second, at most")
	part      = flag.Int("part", 0, "which part of these clients this process runs, from 0")
	parts     = flag.Int("parts", 1, "how many processes share these clients")

	counts expvar.Map
)

// startClients spreads the starts over whole renewal periods, so that the renewals are spread evenly too.
func startClients(count int, eventOfGrant string) {
	mostPerPeriod := *rate * int(ttl.Seconds()) / 3
	began, duration := time.Now(), ttl/3*time.Duration((count+mostPerPeriod-1)/mostPerPeriod)
	for i := *part; i < count; i += *parts {
		time.Sleep(time.Until(began.Add(duration * time.Duration(i) / time.Duration(count))))
		go runClient(fmt.Sprint("fleet/", i%*holders), eventOfGrant)
	}
	time.Sleep(time.Until(began.Add(duration)))
}

// runClient acquires the lock again after each loss, like a candidate in an election. So a loss sheds no load.
func runClient(lock, eventOfGrant string) {
	for ; ; eventOfGrant = "regained" {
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
}

func main() {
	flag.Parse()
	startClients(*holders, "held")
	startClients(*standbys, "taken_over")
	for input := bufio.NewScanner(os.Stdin); input.Scan(); {
		fmt.Println(counts.String())
	}
}
