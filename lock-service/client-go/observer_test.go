package palisade_test

import (
	"context"
	"errors"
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

func TestNewErrorHasItsKindAndCode(t *testing.T) {
	err := palisade.NewError(palisade.ErrRefused, "forbidden", "no")
	if !errors.Is(err, palisade.ErrRefused) || errors.Is(err, palisade.ErrHeld) || err.Error() != "no (forbidden)" {
		t.Error(err)
	}
}
