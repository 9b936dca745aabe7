package scheduler

import (
	"sync/atomic"
	"testing"
	"time"

	palisade "example.invalid/palisade/lock-service/client-go"
	"example.invalid/palisade/lock-service/client-go/palisadetest"
	"github.com/go-co-op/gocron/v2"
)

func TestSchedulersThatStartAtDifferentTimesRunTheJobOncePerInterval(t *testing.T) {
	const instances, interval, wanted = 3, time.Second, 10
	var runs atomic.Int32
	config := palisade.Config{Endpoints: []string{palisadetest.NewTestNode(t).Endpoint}, Timeout: time.Minute}
	check := func(err error) {
		if t.Helper(); err != nil {
			t.Fatal(err)
		}
	}
	began := time.Now()
	for range instances {
		client, err := palisade.New(config)
		check(err)
		t.Cleanup(client.Close)
		scheduler, err := gocron.NewScheduler()
		check(err)
		t.Cleanup(func() { check(scheduler.Shutdown()) })
		check(addJob(scheduler, client, "report", interval, func() { runs.Add(1) }))
		scheduler.Start()
		time.Sleep(interval / instances)
	}
	for runs.Load() < wanted && time.Since(began) < 2*time.Minute {
		time.Sleep(20 * time.Millisecond)
	}
	// A busy machine can only make the runs rarer.
	intervals := float64(time.Since(began)) / float64(interval)
	t.Logf("%d runs in %.1f intervals", runs.Load(), intervals)
	if runs.Load() < wanted || intervals < wanted*0.95 {
		t.Fail()
	}
}
