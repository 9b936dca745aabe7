package metrics

import (
	"context"
	"testing"

	palisade "example.invalid/palisade/lock-service/client-go"
	"example.invalid/palisade/lock-service/client-go/palisadetest"
)

func TestNewClientCountsLocks(t *testing.T) {
	counts.Init()
	client, err := NewClient(palisadetest.NewFakeCluster(t).Config())
	if err == nil {
		err = client.WithLock(context.Background(), "a", func(context.Context, *palisade.Lock) error { return nil })
	}
	if got := counts.String(); err != nil || got != `{"acquired": 1, "released": 1, "waiting": 1}` {
		t.Error(got, err)
	}
}
