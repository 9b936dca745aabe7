package palisadetest_test

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net/http"
	"os"
	"path/filepath"
	"runtime"
	"strings"
	"testing"
	"time"

	palisade "example.invalid/palisade/lock-service/client-go"
	"example.invalid/palisade/lock-service/client-go/palisadetest"
)

// Only a test that has failed waits this long.
const patience = time.Minute

// cluster is what a FakeCluster can do.
type cluster interface {
	Config() palisade.Config
	Hold(name string)
	Free(name string)
	IsHeld(name string) bool
}

// realCluster does the same with a real node.
type realCluster struct {
	*palisadetest.TestNode
	t     *testing.T
	other *palisade.Client
	held  map[string]*palisade.Lock
}

func (r *realCluster) Hold(name string) { r.held[name] = take(r.t, r.other, name) }
func (r *realCluster) Free(name string) { expect(r.t, r.held[name].Unlock(context.Background()), nil) }

func (r *realCluster) IsHeld(name string) bool {
	holders, err := r.other.Holders(context.Background(), name)
	expect(r.t, err, nil)
	return len(holders) > 0
}

func onBoth(t *testing.T, test func(context.Context, *testing.T, cluster, *palisade.Client)) {
	t.Parallel()
	run := func(t *testing.T, c cluster) {
		ctx, cancel := context.WithTimeout(context.Background(), patience)
		defer cancel()
		test(ctx, t, c, patientClient(t, c.Config()))
	}
	t.Run("fake", func(t *testing.T) { run(t, palisadetest.NewFakeCluster(t)) })
	t.Run("real", func(t *testing.T) {
		node := palisadetest.NewTestNode(t)
		run(t, &realCluster{node, t, patientClient(t, node.Config()), map[string]*palisade.Lock{}})
	})
}

func patientClient(t *testing.T, config palisade.Config) *palisade.Client {
	config.Timeout = patience
	client, err := palisade.New(config)
	expect(t, err, nil)
	t.Cleanup(client.Close)
	return client
}

func expect(t *testing.T, err, kind error) {
	t.Helper()
	if !errors.Is(err, kind) {
		t.Fatalf("got %v, want %v", err, kind)
	}
}

func take(t *testing.T, client *palisade.Client, name string, options ...palisade.Option) *palisade.Lock {
	t.Helper()
	lock, err := client.Lock(context.Background(), name, append(options, palisade.Wait(patience))...)
	expect(t, err, nil)
	return lock
}

func TestOrGetsOneLockOfAPool(t *testing.T) {
	onBoth(t, func(ctx context.Context, t *testing.T, c cluster, client *palisade.Client) {
		c.Hold("c")
		first := take(t, client, "c", palisade.Or("b", "a"))
		second := take(t, client, "c", palisade.Or("b", "a"))
		if first.Name() != "b" || second.Name() != "a" || second.Token() <= first.Token() || first.TokenOf("c") != -1 {
			t.Fatal(first.Name(), second.Name())
		}
		_, err := client.TryLock(ctx, "c", palisade.Or("b", "a"))
		expect(t, err, palisade.ErrHeld)
		_, err = client.Lock(first.Context(), "b", palisade.Or())
		expect(t, err, palisade.ErrRefused)
		if _, err = client.TryLock(ctx, "d", palisade.Or("e"), palisade.Shared()); err == nil {
			t.Fatal("Or was accepted with Shared")
		}
		if client.Lead(ctx, "d", func(context.Context, *palisade.Lock) error { return nil }, palisade.Or("e")) == nil {
			t.Fatal("Or was accepted by Lead")
		}
		// The context holds one of the three, and may wait for another.
		time.AfterFunc(300*time.Millisecond, func() { _ = second.Unlock(ctx) })
		third, err := client.Lock(first.Context(), "c", palisade.Or("b", "a"))
		if err != nil || third.Name() != "a" {
			t.Fatal(third, err)
		}
		expect(t, third.Unlock(ctx), nil)
		expect(t, first.Unlock(ctx), nil)
	})
}

func TestLockLeavesTheQueueWhenItsContextEnds(t *testing.T) {
	onBoth(t, func(ctx context.Context, t *testing.T, c cluster, client *palisade.Client) {
		c.Hold("a")
		short, cancel := context.WithTimeout(ctx, 300*time.Millisecond)
		defer cancel()
		_, err := client.Lock(short, "a")
		expect(t, err, context.DeadlineExceeded)
		client.Close()
		c.Free("a")
		if c.IsHeld("a") {
			t.Error("the cancelled wait got the lock")
		}
	})
}

// A client renews the leases of a fake only after hours, so this test sends the request itself.
func TestRenewalOfSeveralLeasesHasAResultForEach(t *testing.T) {
	onBoth(t, func(_ context.Context, t *testing.T, c cluster, _ *palisade.Client) {
		config := c.Config()
		if config.HTTPClient == nil {
			config.HTTPClient = http.DefaultClient
		}
		post := func(path, body string, answer any) {
			response, err := config.HTTPClient.Post(config.Endpoints[0]+path, "application/json", strings.NewReader(body))
			expect(t, err, nil)
			defer response.Body.Close()
			expect(t, json.NewDecoder(response.Body).Decode(answer), nil)
		}
		for _, name := range []string{"a", "b"} {
			const format = `{"lease":%q,"ttl_ms":600000,"locks":[{"name":%q}]}`
			post("/v1/acquire", fmt.Sprintf(format, strings.Repeat(name, 32), name), &struct{}{})
		}
		var answer struct {
			Leases []struct {
				Renewal struct{ Holds []struct{ Lock string } }
			}
		}
		post("/v1/renew", fmt.Sprintf(`{"leases":[%q,%q]}`, strings.Repeat("a", 32), strings.Repeat("b", 32)), &answer)
		if got := fmt.Sprint(answer.Leases); got != "[{{[{a}]}} {{[{b}]}}]" {
			t.Error(got)
		}
	})
}

// failures collects the failures of a test, instead of failing it.
type failures struct {
	testing.TB
	messages []string
}

func (f *failures) Errorf(format string, parts ...any) {
	f.messages = append(f.messages, fmt.Sprintf(format, parts...))
}

func (f *failures) Fatalf(format string, parts ...any) {
	f.Errorf(format, parts...)
	runtime.Goexit()
}

func TestFakeClusterFailsATestThatUsesItWrongly(t *testing.T) {
	f := &failures{TB: t}
	c := palisadetest.NewFakeCluster(f)
	c.Hold("theirs")
	take(t, c.Client(), "ours")
	c.Lose("free")
	c.Lose("theirs")
	c.Hold("ours")
	c.Free("ours")
	if len(f.messages) != 4 || !c.IsHeld("ours") || !c.IsHeld("theirs") {
		t.Error(f.messages)
	}
}

func TestNewTestNodeExplainsAFailedStart(t *testing.T) {
	broken := filepath.Join(t.TempDir(), "broken")
	expect(t, os.WriteFile(broken, []byte("#!/bin/sh\necho \"no ${PALISADE_NAME}disk\" >&2; exit 3"), 0o700), nil)
	t.Setenv("PALISADE_NAME", "inherited")
	for program, want := range map[string]string{broken + "-missing": "set PALISADED", broken: "no disk"} {
		t.Setenv("PALISADED", program)
		f, ended := &failures{TB: t}, make(chan struct{})
		go func() {
			defer close(ended)
			palisadetest.NewTestNode(f)
		}()
		if <-ended; len(f.messages) != 1 || !strings.Contains(f.messages[0], want) {
			t.Error(f.messages)
		}
	}
}

func TestNewTestNodeStopsItsNodeWithTheTest(t *testing.T) {
	var endpoint string
	t.Run("test", func(t *testing.T) { endpoint = palisadetest.NewTestNode(t).Endpoint })
	if response, err := http.Get(endpoint + "/healthz"); err == nil {
		response.Body.Close()
		t.Error("the node still answers")
	}
}
