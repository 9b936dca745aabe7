package palisade_test

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	palisade "example.invalid/palisade/lock-service/client-go"
	"example.invalid/palisade/lock-service/client-go/palisadetest"
)

// observed returns a fake cluster, and a client with this observer.
func observed(t *testing.T, observer func(palisade.Observation)) (*palisadetest.FakeCluster, *palisade.Client) {
	cluster := palisadetest.NewFakeCluster(t)
	config := cluster.Config()
	config.Timeout = patience
	config.Observer = func(_ context.Context, o palisade.Observation) { observer(o) }
	return cluster, newClient(t, config)
}

func TestObserverGetsOneEndForEachWaitAndHold(t *testing.T) {
	const pause = 30 * time.Millisecond
	var mutex sync.Mutex
	var got []string
	cluster, c := observed(t, func(o palisade.Observation) {
		mutex.Lock()
		defer mutex.Unlock()
		got = append(got, fmt.Sprint(o.Kind, o.Locks, o.Token, o.Err != nil))
		if (o.Kind == palisade.Released || o.Kind == palisade.Failed) && o.Duration < pause {
			t.Error(o)
		}
	})
	lock := take(t, c, "a", palisade.And("b"))
	if _, err := c.Lock(background, "b", palisade.Wait(pause)); !errors.Is(err, palisade.ErrHeld) {
		t.Fatal(err)
	}
	unlock(t, lock, lock)
	lock = take(t, c, "a")
	cluster.Lose("a")
	_ = lock.Unlock(background)
	c.Close()
	want := "waiting[a b] 0 false, acquired[a b] 1 false, waiting[b] 0 false, failed[b] 0 true, " +
		"released[a b] 1 false, waiting[a] 0 false, acquired[a] 3 false, lost[a] 3 true"
	if got := strings.Join(got, ", "); got != want {
		t.Error(got)
	}
}

func TestObserverGetsALossDuringItsOwnCallAfterTheGrant(t *testing.T) {
	kinds := make(chan palisade.Kind, 10)
	var cluster *palisadetest.FakeCluster
	cluster, c := observed(t, func(o palisade.Observation) {
		if o.Kind == palisade.Acquired {
			cluster.Lose("a")
		}
		kinds <- o.Kind
	})
	take(t, c, "a")
	c.Close()
	if len(kinds) != 3 || <-kinds != palisade.Waiting || <-kinds != palisade.Acquired || <-kinds != palisade.Lost {
		t.Error("the observations are incomplete, or in the wrong order")
	}
}

func TestObserverThatHangsDelaysNoLoss(t *testing.T) {
	hangs := make(chan struct{})
	defer close(hangs)
	_, c := observed(t, func(o palisade.Observation) {
		if o.Kind == palisade.Lost {
			<-hangs
		}
	})
	for _, name := range []string{"a", "b"} {
		loss(t, take(t, c, name, palisade.MaximumHold(50*time.Millisecond)))
	}
}

func TestObserverThatPanicsIsLogged(t *testing.T) {
	var lines atomic.Int64
	config := palisadetest.NewFakeCluster(t).Config()
	config.Observer = func(context.Context, palisade.Observation) { panic("broken") }
	config.Log = func(...any) { lines.Add(1) }
	unlock(t, take(t, newClient(t, config), "a"))
	if lines.Load() != 3 {
		t.Error(lines.Load())
	}
}

func TestNewErrorHasItsKindAndCode(t *testing.T) {
	err := palisade.NewError(palisade.ErrRefused, "forbidden", "no")
	if !errors.Is(err, palisade.ErrRefused) || errors.Is(err, palisade.ErrHeld) || err.Error() != "no (forbidden)" {
		t.Error(err)
	}
}
