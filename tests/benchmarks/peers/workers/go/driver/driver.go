// Package driver responds to the requests of the benchmark: see ../../README.md.
package driver

import (
	"encoding/json"
	"io"
	"log"
	"os"
	"strings"
	"sync"
	"time"
)

// Request has the fields of all requests.
type Request struct {
	ID                       int64
	F, Endpoints, Kind, Name string
	Names                    []string
	Count                    int
	MS                       time.Duration
	HoldMS                   time.Duration `json:"hold_ms"`
	AttemptMS                time.Duration `json:"attempt_ms"`
}

// Library is a client of a lock service.
type Library interface {
	// Cycle returns the cycle of one goroutine, which calls hold while it has its lock.
	Cycle(r Request, number int, hold func()) func()
	// Lock acquires a lock, and returns the function that releases it.
	Lock(r Request) (unlock func())
}

// Check ends the worker if there is an error.
func Check(err error) {
	if err != nil {
		log.Fatal(err)
	}
}

// Must returns the value, or ends the worker.
func Must[T any](value T, err error) T {
	Check(err)
	return value
}

// Expect ends the worker unless a read has found as many as the request says.
func (r Request) Expect(found int) {
	if found != r.Count {
		log.Fatalf("a read has found %d instead of %d", found, r.Count)
	}
}

// Serve returns at the end of the input.
func Serve(open func(endpoints []string) Library) {
	requests, responses := json.NewDecoder(os.Stdin), json.NewEncoder(os.Stdout)
	var library Library
	var unlock func()
	for {
		var r Request
		err := requests.Decode(&r)
		if err == io.EOF {
			return
		}
		Check(err)
		result := map[string]int{}
		switch r.F {
		case "open":
			library = open(strings.Split(r.Endpoints, ","))
		case "cycles":
			result["cycles"], result["most_holders"] = runCycles(library, r)
		case "fill":
			library.(interface{ Fill(names []string) }).Fill(r.Names)
		case "lock":
			unlock = library.Lock(r)
		case "unlock":
			unlock()
		default:
			log.Fatal("unknown f: ", r.F)
		}
		Check(responses.Encode(map[string]any{"id": r.ID, "ok": result}))
	}
}

func runCycles(library Library, r Request) (cycles, mostHolders int) {
	var mutex sync.Mutex
	holders := 0
	add := func(counter *int, change int) {
		mutex.Lock()
		defer mutex.Unlock()
		*counter += change
		mostHolders = max(mostHolders, holders)
	}
	hold := func() {
		add(&holders, 1)
		time.Sleep(r.HoldMS * time.Millisecond)
		add(&holders, -1)
	}
	var running sync.WaitGroup
	until := time.Now().Add(r.MS * time.Millisecond)
	for number := range r.Names {
		cycle := library.Cycle(r, number, hold)
		running.Go(func() {
			for goesOn := true; goesOn; goesOn = time.Now().Before(until) {
				cycle()
				add(&cycles, 1)
			}
		})
	}
	running.Wait()
	return cycles, mostHolders
}
