// Implements palisade-jepsen's adapter protocol for a lock library. See "Test a lock library" in the handbook.

package main

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"log"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"sync"
	"syscall"
	"time"
)

// ErrBusy is what Acquire returns if the lock is busy or the wait has timed out.
var ErrBusy = errors.New("the lock is busy")

// Request is an acquire. Limit is a semaphore's number of permits, or 0.
type Request struct {
	Name      string
	TTL, Wait time.Duration
	Shared    bool
	Limit     int
}

// Library holds the calls to a lock library. The first three are required.
//
// An error other than ErrBusy means that the outcome is unknown. A context is cancelled when its call returns or times
// out, so background renewals must not use it.
type Library[Client, Lock any] struct {
	Connect func(address string) (Client, error)
	Acquire func(context.Context, Client, Request) (Lock, error)
	Release func(context.Context, Lock) error
	Renew   func(ctx context.Context, lock Lock, ttl time.Duration) (bool, error)
	IsHeld  func(context.Context, Lock) (bool, error)

	Features []string
	// Faults are "clients", "links" and "pause" by default.
	Faults []string
	// Server returns the command that runs a server other than Redis.
	Server func(host, port, directory string) []string
	// FixedTTL is the real TTL if the library ignores the requested one, as with a session timeout.
	FixedTTL time.Duration
}

// Serve runs the adapter.
func Serve[Client, Lock any](library Library[Client, Lock]) {
	adapter := &lockAdapter[Client, Lock]{Library: library, locks: map[string]heldLock[Lock]{}}
	var err error
	switch {
	case library.Connect == nil || library.Acquire == nil || library.Release == nil:
		err = errors.New("the Library needs Connect, Acquire and Release")
	case len(os.Args) == 2 && os.Args[1] == "info":
		err = adapter.printInfo()
	case len(os.Args) == 3 && os.Args[1] == "node":
		err = adapter.runServer(os.Args[2])
	case len(os.Args) == 2 && os.Args[1] == "client":
		err = adapter.respond()
	default:
		err = fmt.Errorf("usage: palisade-jepsen run --system %s", os.Args[0])
	}
	if err != nil {
		fmt.Fprintln(os.Stderr, err)
		os.Exit(1)
	}
}

type lockAdapter[Client, Lock any] struct {
	Library[Client, Lock]
	// By address. A call that has timed out may still add one.
	clients sync.Map
	// By lease.
	locks map[string]heldLock[Lock]
}

type heldLock[Lock any] struct {
	lock Lock
	ttl  time.Duration
}

type operation struct {
	F, Key, Node string
	// Includes the wait.
	TimeoutMs int64 `json:"timeout_ms"`
	Value     struct {
		Lease, Mode string
		Limit       int
		TTLMs       int64 `json:"ttl_ms"`
		WaitMs      int64 `json:"wait_ms"`
	}
}

type jsonObject = map[string]any

func (a *lockAdapter[Client, Lock]) printInfo() error {
	features, faults := append([]string{"lock"}, a.Features...), a.Faults
	if a.Renew != nil {
		features = append(features, "renew")
	}
	if a.IsHeld != nil {
		features = append(features, "check")
	}
	if faults == nil {
		faults = []string{"clients", "links", "pause"}
	}
	info := jsonObject{"version": filepath.Base(os.Args[0]), "features": features, "faults": faults, "nodes": 1}
	return json.NewEncoder(os.Stdout).Encode(info)
}

func (a *lockAdapter[Client, Lock]) runServer(spec string) error {
	var node struct{ Listen, Data string }
	if err := json.Unmarshal([]byte(spec), &node); err != nil {
		return err
	}
	host, port, err := net.SplitHostPort(node.Listen)
	if err != nil {
		return err
	}
	if err := os.MkdirAll(node.Data, 0o700); err != nil {
		return err
	}
	command := []string{"redis-server", "--bind", host, "--port", port,
		"--dir", node.Data, "--save", "", "--appendonly", "yes", "--appendfsync", "no"}
	if a.Server != nil {
		command = a.Server(host, port, node.Data)
	}
	program, err := exec.LookPath(command[0])
	if err != nil {
		return fmt.Errorf("%w: install it", err)
	}
	return syscall.Exec(program, command, os.Environ())
}

func (a *lockAdapter[Client, Lock]) respond() error {
	// What the library prints must not be mistaken for a response.
	stdout, err := syscall.Dup(1)
	if err != nil {
		return err
	}
	syscall.CloseOnExec(stdout)
	if err := syscall.Dup3(2, 1, 0); err != nil {
		return err
	}
	requests, responses := json.NewDecoder(os.Stdin), json.NewEncoder(os.NewFile(uintptr(stdout), "stdout"))
	for {
		var op operation
		if err := requests.Decode(&op); err == io.EOF {
			return nil
		} else if err != nil {
			return err
		}
		response, err := a.call(op)
		if err != nil {
			log.Printf("%s: %v", op.F, err)
			response = jsonObject{"type": "info", "error": err.Error()}
		}
		if err := responses.Encode(response); err != nil {
			return err
		}
	}
}

func (a *lockAdapter[Client, Lock]) call(op operation) (jsonObject, error) {
	ctx, cancel := context.WithTimeout(context.Background(), time.Duration(op.TimeoutMs)*time.Millisecond)
	defer cancel()
	held, isKnown := a.locks[op.Value.Lease]
	switch {
	case op.F == "acquire":
		return a.acquire(ctx, op)
	case !isKnown:
		return failResponse("already_released"), nil
	case op.F == "renew" && a.Renew != nil:
		isRenewed, err := callWithin(ctx, func() (bool, error) { return a.Renew(ctx, held.lock, held.ttl) }, nil)
		if !isRenewed {
			return failResponse("not_renewed"), err
		}
		return ttlResponse(held.ttl), err
	case op.F == "check" && a.IsHeld != nil:
		isHeld, err := callWithin(ctx, func() (bool, error) { return a.IsHeld(ctx, held.lock) }, nil)
		if !isHeld {
			return failResponse("lost"), err
		}
		return jsonObject{"type": "ok"}, err
	case op.F != "release":
		log.Fatalf("the Library has no function for the request `%s`: remove its feature", op.F)
	}
	delete(a.locks, op.Value.Lease)
	return callWithin(ctx, func() (jsonObject, error) { return jsonObject{"type": "ok"}, a.Release(ctx, held.lock) }, nil)
}

func (a *lockAdapter[Client, Lock]) acquire(ctx context.Context, op operation) (jsonObject, error) {
	request := Request{
		Name:   op.Key,
		TTL:    time.Duration(op.Value.TTLMs) * time.Millisecond,
		Wait:   time.Duration(op.Value.WaitMs) * time.Millisecond,
		Shared: op.Value.Mode == "shared",
		Limit:  op.Value.Limit,
	}
	if a.FixedTTL != 0 {
		request.TTL = a.FixedTTL
	}
	lock, err := callWithin(ctx, func() (none Lock, err error) {
		client, isConnected := a.clients.Load(op.Node)
		if !isConnected {
			if client, err = a.Connect(op.Node); err != nil {
				return none, err
			}
			a.clients.Store(op.Node, client)
		}
		return a.Acquire(ctx, client.(Client), request)
	}, a.releaseLateLock)
	if errors.Is(err, ErrBusy) {
		// Not `lock_held`, which claims that there is a holder: libraries give up for other reasons too.
		return failResponse("not_acquired"), nil
	} else if err != nil {
		return nil, err
	}
	a.locks[op.Value.Lease] = heldLock[Lock]{lock, request.TTL}
	return ttlResponse(request.TTL), nil
}

// The tester does not know of a lock that was granted after the timeout, and the library might renew it forever.
func (a *lockAdapter[Client, Lock]) releaseLateLock(lock Lock) {
	ctx, cancel := context.WithTimeout(context.Background(), 10*time.Second)
	defer cancel()
	if err := a.Release(ctx, lock); err != nil {
		log.Printf("release after a timeout: %v", err)
	}
}

// callWithin returns at the deadline even if the library ignores its context. A later success goes to onLate.
func callWithin[T any](ctx context.Context, call func() (T, error), onLate func(T)) (none T, _ error) {
	var result T
	done := make(chan error)
	go func() {
		var err error
		result, err = call()
		select {
		case done <- err:
		case <-ctx.Done():
			if err == nil && onLate != nil {
				onLate(result)
			}
		}
	}()
	select {
	case err := <-done:
		return result, err
	case <-ctx.Done():
		return none, errors.New("timeout")
	}
}

func ttlResponse(ttl time.Duration) jsonObject {
	return jsonObject{"type": "ok", "value": jsonObject{"ttl_ms": ttl.Milliseconds()}}
}

func failResponse(reason string) jsonObject {
	return jsonObject{"type": "fail", "error": reason}
}
