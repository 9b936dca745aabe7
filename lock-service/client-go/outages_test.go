package palisade_test

import (
	"context"
	"errors"
	"io"
	"log"
	"net"
	"net/http"
	"runtime"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	palisade "example.invalid/palisade/lock-service/client-go"
	"example.invalid/palisade/lock-service/client-go/palisadetest"
)

func TestConnectionsToASilentNodeAreClosed(t *testing.T) {
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer listener.Close()
	var accepted, open atomic.Int64
	go func() {
		for {
			connection, err := listener.Accept()
			if err != nil {
				return
			}
			accepted.Add(1)
			open.Add(1)
			go func() {
				_, _ = io.Copy(io.Discard, connection)
				open.Add(-1)
			}()
		}
	}()
	url := "https://" + listener.Addr().String()
	c := newClient(t, palisade.Config{Endpoints: []string{url}, Timeout: time.Second})
	if _, err := c.Lock(background, "a"); !errors.Is(err, palisade.ErrUnavailable) {
		t.Error(err)
	}
	eventually(t, "all connections are closed", func() bool { return accepted.Load() > 0 && open.Load() == 0 })
}

func TestCloseWaitsForAReleaseThatUnlockHasLeftToTheBackground(t *testing.T) {
	var isUp, isReleased atomic.Bool
	s := startScript(t, func(got received) (int, string) {
		if got.path == "/v1/leases/revoke" && !isUp.Load() {
			return 0, ""
		}
		isReleased.CompareAndSwap(false, got.path == "/v1/leases/revoke")
		return http.StatusOK, longJSON
	})
	c := patientClient(t, s)
	if err := take(t, c, "a", palisade.TTL(time.Hour)).Unlock(background); !errors.Is(err, palisade.ErrUnavailable) {
		t.Error(err)
	}
	isUp.Store(true)
	if c.Close(); !isReleased.Load() {
		t.Error("it is not released")
	}
}

// slowRevocations delays each revocation, and counts those that the node has received.
type slowRevocations struct {
	next     http.RoundTripper
	delay    time.Duration
	received *atomic.Int64
}

func (s slowRevocations) RoundTrip(request *http.Request) (*http.Response, error) {
	if request.URL.Path != "/v1/leases/revoke" {
		return s.next.RoundTrip(request)
	}
	time.Sleep(s.delay)
	response, err := s.next.RoundTrip(request)
	if err == nil {
		s.received.Add(1)
	}
	return response, err
}

func TestCloseWaitsForABurstOfReleasesThatOutlastsTheTimeout(t *testing.T) {
	t.Parallel()
	const delay, turns = 250 * time.Millisecond, 64
	// On a busy machine, a short timeout can run out by itself.
	for _, timeout := range []time.Duration{time.Second, 3 * time.Second, 8 * time.Second} {
		var received atomic.Int64
		c := newClient(t, palisade.Config{
			Endpoints: inTurn(t, longJSON).urls, Timeout: timeout, Log: func(...any) {},
			Transport: func(next http.RoundTripper) http.RoundTripper { return slowRevocations{next, delay, &received} },
		})
		var locks []*palisade.Lock
		for range 2 * turns * int(timeout/delay) {
			locks = append(locks, take(t, c, "a", palisade.TTL(5*patience), palisade.StopTime(patience), palisade.MaximumHold(1)))
		}
		for _, lock := range locks {
			_ = lock.Unlock(background) // The lock is lost, so its release runs in the background.
		}
		if c.Close(); received.Load() >= int64(len(locks)) {
			return
		}
	}
	t.Error("Close has left releases behind")
}

func TestATaskThatAlreadyHoldsTheLockDoesNotWaitForItself(t *testing.T) {
	c, name := client(t)
	outer := take(t, c, name)
	inner, err := c.Lock(outer.Context(), name+"/other")
	if err != nil {
		t.Fatal(err)
	}
	var refused *palisade.Error
	ctx, cancel := context.WithCancel(inner.Context())
	defer cancel()
	if _, err := c.Lock(ctx, name); !errors.Is(err, palisade.ErrRefused) || !errors.As(err, &refused) || refused.Code != "already_held" {
		t.Error(err)
	}
	if _, err := c.TryLock(ctx, name); !errors.Is(err, palisade.ErrHeld) {
		t.Error(err)
	}
	unlock(t, inner, outer)
}

func TestATaskDoesNotWaitForItsOwnPermitsOrBehindAWriter(t *testing.T) {
	node := startNode(t)
	c, name := node.client(t)
	isToldSo := func(err error) {
		t.Helper()
		var refused *palisade.Error
		if !errors.As(err, &refused) || refused.Code != "already_held" {
			t.Error(err)
		}
	}
	two := take(t, c, name, palisade.Permits(2, 3))
	_, err := c.Lock(two.Context(), name, palisade.Permits(2, 3), palisade.Wait(5*time.Second))
	isToldSo(err)
	one, err := c.Lock(two.Context(), name, palisade.Permits(1, 3))
	if err != nil {
		t.Fatal(err)
	}
	unlock(t, one, two)

	reader := take(t, c, name+"/shared", palisade.Shared())
	ctx, cancel := context.WithCancel(background)
	writer := make(chan error)
	go func() {
		_, err := c.Lock(ctx, name+"/shared")
		writer <- err
	}()
	eventually(t, "the writer waits", func() bool { return len(node.view(t, name+"/shared").Queue) == 1 })
	_, err = c.Lock(reader.Context(), name+"/shared", palisade.Shared(), palisade.Wait(5*time.Second))
	isToldSo(err)
	cancel()
	<-writer
	unlock(t, reader)
}

// expectWait expects that the request queues for name, and gets its locks once the blocker is unlocked.
func (n realNode) expectWait(t *testing.T, name string, blocker *palisade.Lock, request func() (*palisade.Lock, error)) {
	t.Helper()
	result := make(chan error, 1)
	go func() {
		lock, err := request()
		if err == nil {
			err = lock.Unlock(background)
		}
		result <- err
	}()
	eventually(t, "it waits", func() bool { return len(result) > 0 || len(n.view(t, name).Queue) == 1 })
	unlock(t, blocker)
	if err := <-result; err != nil {
		t.Error(err)
	}
}

func TestAContextThatOutlivesTheHoldWaitsForTheLock(t *testing.T) {
	node := startNode(t)
	c, name := node.client(t)
	holder := take(t, c, name)
	node.expectWait(t, name, holder, func() (*palisade.Lock, error) { return c.Lock(context.WithoutCancel(holder.Context()), name) })
}

func TestAReaderMayWaitForItsSharedLockTogetherWithAnother(t *testing.T) {
	node := startNode(t)
	c, name := node.client(t)
	reader, other := take(t, c, name, palisade.Shared()), take(t, c, name+"/other")
	node.expectWait(t, name+"/other", other, func() (*palisade.Lock, error) {
		return c.Lock(reader.Context(), name, palisade.Shared(), palisade.And(name+"/other"))
	})
	unlock(t, reader)
}

func TestALockStaysHeldAfterItsContextHasEnded(t *testing.T) {
	t.Parallel()
	s := inTurn(t, oftenJSON)
	ctx, cancel := context.WithCancel(background)
	lock, err := patientClient(t, s).Lock(ctx, "a", palisade.StopTime(0))
	cancel()
	if err != nil {
		t.Fatal(err)
	}
	before := len(s.to("/v1/renew"))
	eventually(t, "it is renewed", func() bool { return len(s.to("/v1/renew")) > before })
	if lock.Context().Err() == nil || len(s.to("/v1/leases/revoke")) > 0 {
		t.Error(lock.Context().Err(), s.to("/v1/leases/revoke"))
	}
	unlock(t, lock)
}

func TestACancelledLockIsNotInTheWayOfTheNext(t *testing.T) {
	c, name := client(t)
	for try := 0; try < 100; try++ {
		ctx, cancel := context.WithTimeout(background, time.Duration(try%10)*300*time.Microsecond)
		if lock, err := c.Lock(ctx, name); err == nil {
			unlock(t, lock)
		}
		cancel()
		unlock(t, take(t, c, name, palisade.Wait(0)))
	}
}

// standardLog receives the lines of the standard logger.
type standardLog struct {
	mutex sync.Mutex
	text  strings.Builder
}

// captureStandardLog does not work in parallel tests.
func captureStandardLog(t *testing.T) *standardLog {
	captured, before := &standardLog{}, log.Writer()
	log.SetOutput(captured)
	t.Cleanup(func() { log.SetOutput(before) })
	return captured
}

func (s *standardLog) Write(line []byte) (int, error) {
	s.mutex.Lock()
	defer s.mutex.Unlock()
	return s.text.Write(line)
}

func (s *standardLog) has(text string) bool {
	s.mutex.Lock()
	defer s.mutex.Unlock()
	return strings.Contains(s.text.String(), text)
}

func TestAForgottenLockIsReportedAndStaysHeldAfterItsContextHasEnded(t *testing.T) {
	logged, s := captureStandardLog(t), inTurn(t, oftenJSON)
	c := patientClient(t, s)
	unlock(t, take(t, c, "unlocked"))
	ctx, cancel := context.WithCancel(background)
	_, err := c.Lock(ctx, "a", palisade.StopTime(0))
	if cancel(); err != nil {
		t.Fatal(err)
	}
	eventually(t, "it is reported", func() bool {
		runtime.GC()
		return logged.has("palisade: a: the lock was leaked")
	})
	before := len(s.to("/v1/renew"))
	eventually(t, "it is renewed", func() bool { return len(s.to("/v1/renew")) > before+1 })
	if len(s.to("/v1/leases/revoke")) != 1 || logged.has("unlocked") {
		t.Error(s.to("/v1/leases/revoke"))
	}
}

func TestALossAndTheErrorOfAFormerLeaderAreLoggedByDefault(t *testing.T) {
	logged, cluster := captureStandardLog(t), palisadetest.NewFakeCluster(t)
	terms := 0
	err := cluster.Client().Lead(background, "leader", func(context.Context, *palisade.Lock) error {
		if terms++; terms > 1 {
			return nil
		}
		cluster.Lose("leader")
		return errors.New("the disk is full")
	})
	if err != nil || !logged.has("the disk is full") {
		t.Error(err)
	}
	eventually(t, "the loss is logged", func() bool { return logged.has("leader: the lock is lost") })
}
