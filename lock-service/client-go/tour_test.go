package palisade_test

import (
	"context"
	"errors"
	"fmt"
	"log"
	"net/http"
	"net/http/httptest"
	"os"
	"os/signal"
	"path/filepath"
	"regexp"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	palisade "example.invalid/palisade/lock-service/client-go"
)

func work(ctx context.Context, token int64) error {
	if token < 1 {
		return errors.New("no token")
	}
	return ctx.Err()
}

func takeBoth(ctx context.Context, client *palisade.Client) error {
	lock, err := client.Lock(ctx, "orders", palisade.And("catalogue"), palisade.Shared())
	if err != nil {
		return err
	}
	fmt.Println(lock.TokenOf("orders"), lock.TokenOf("catalogue"))
	return lock.Unlock(ctx)
}

func makeReport(ctx context.Context, client *palisade.Client, scheduled, next time.Time) error {
	run := scheduled.UTC().Format("2006-01-02T15:04Z")
	ran, err := client.Once(ctx, "reports/nightly", run, func(ctx context.Context, lock *palisade.Lock) error {
		if lock.PreviousAttempt() == palisade.Unfinished {
			log.Print("attempt ", lock.Attempt(), " takes over")
		}
		return work(ctx, lock.Token())
	}, palisade.Wait(2*time.Hour), palisade.MaximumHold(time.Hour), palisade.NextDue(next.Add(2*time.Hour)))
	if err == nil && !ran {
		log.Print("the report was already made")
	}
	return err
}

func lead(ctx context.Context, client *palisade.Client) error {
	ctx, stop := signal.NotifyContext(ctx, os.Interrupt, syscall.SIGTERM)
	defer stop()
	return client.Lead(ctx, "billing/leader", func(ctx context.Context, lock *palisade.Lock) error {
		return work(ctx, lock.Token()) // The work starts again if the leadership is lost and won back.
	}, palisade.Value("10.0.0.1:80"), palisade.OnLeader(func(other *palisade.Holder) {
		if other != nil {
			log.Print("led by ", other.Value)
		}
	}))
}

// errgroup stands for golang.org/x/sync/errgroup.
var errgroup group

type group struct{ errors chan error }

func (group) WithContext(ctx context.Context) (group, context.Context) {
	return group{make(chan error, 2)}, ctx
}
func (g group) Go(run func() error) { g.errors <- run() }
func (g group) Wait() error         { return <-g.errors }

func serve(context.Context) error { return nil }

func serveAndLead(ctx context.Context, client *palisade.Client) error {
	group, ctx := errgroup.WithContext(ctx)
	group.Go(func() error { return serve(ctx) })
	group.Go(func() error { return lead(ctx, client) })
	return group.Wait()
}

// oneAtATime handles only one request at a time for each URL path, even if the server runs on many machines.
func oneAtATime(client *palisade.Client, next http.Handler) http.Handler {
	return http.HandlerFunc(func(answer http.ResponseWriter, request *http.Request) {
		err := client.WithLock(request.Context(), request.URL.Path, func(ctx context.Context, _ *palisade.Lock) error {
			next.ServeHTTP(answer, request.WithContext(ctx))
			return nil
		}, palisade.Wait(5*time.Second), palisade.MaximumHold(time.Minute))
		if errors.Is(err, palisade.ErrLost) {
			log.Print(err) // next.ServeHTTP has already written the response.
		} else if err != nil {
			http.Error(answer, "try again later", http.StatusServiceUnavailable)
		}
	})
}

func TestAMiddlewareLetsOneRequestThroughAtATime(t *testing.T) {
	c, name := client(t)
	var inside, served atomic.Int32
	server := httptest.NewServer(oneAtATime(c, http.HandlerFunc(func(http.ResponseWriter, *http.Request) {
		if inside.Add(1) != 1 {
			t.Error("there are two")
		}
		time.Sleep(5 * time.Millisecond)
		inside.Add(-1)
		served.Add(1)
	})))
	defer server.Close()
	var running sync.WaitGroup
	for request := 0; request < 10; request++ {
		running.Go(func() {
			if answer, err := http.Get(server.URL + "/" + name); err != nil || answer.Body.Close() != nil {
				t.Error(err)
			}
		})
	}
	running.Wait()
	if served.Load() == 0 {
		t.Error("nothing was served")
	}
}

// The examples of the handbook's page are lines of this module, which is compiled and tested.
func TestTheExamplesOfTheHandbookAreTested(t *testing.T) {
	c, _ := client(t)
	scheduled := time.Now()
	report := func(ctx context.Context, client *palisade.Client) error {
		return makeReport(ctx, client, scheduled, scheduled.AddDate(0, 0, 1))
	}
	for _, example := range []func(context.Context, *palisade.Client) error{takeBoth, report, report, serveAndLead} {
		ctx, cancel := context.WithTimeout(background, patience)
		if err := example(ctx, c); err != nil {
			t.Error(err)
		}
		cancel()
	}
	var code strings.Builder
	for _, pattern := range []string{"*.go", "examples/*/*.go", "palisadeotel/*.go"} {
		files, _ := filepath.Glob(pattern)
		for _, file := range files {
			text, err := os.ReadFile(file)
			if err != nil {
				t.Fatal(err)
			}
			code.WriteString(unindented(string(text)))
		}
	}
	page, err := os.ReadFile("../../docs/reference/go.md")
	if errors.Is(err, os.ErrNotExist) && os.Getenv("CI") != "true" {
		t.Skip("the handbook is not here")
	}
	blocks := regexp.MustCompile("(?s)```go\n(.*?)```").FindAllStringSubmatch(string(page), -1)
	if err != nil || len(blocks) < 3 {
		t.Fatal(len(blocks), err)
	}
	for _, block := range blocks {
		if !strings.Contains(code.String(), unindented(block[1])) {
			t.Errorf("no file of this module has these lines:\n%s", block[1])
		}
	}
}

func unindented(text string) string {
	return regexp.MustCompile(`(?m)^[ \t]+`).ReplaceAllString(text, "")
}

func printEvents(ctx context.Context, client *palisade.Client, events palisade.Events) error {
	for event, err := range client.Watch(ctx, events) {
		if err != nil {
			return err
		}
		fmt.Println(event.Type, event.Lock)
		if event.Type == "released" {
			break
		}
	}
	return nil
}

func TestAWatchCanBeRangedOver(t *testing.T) {
	c, name := client(t)
	unlock(t, take(t, c, name))
	if err := printEvents(background, c, palisade.Events{Lock: name, After: "1.0"}); err != nil {
		t.Error(err)
	}
}
